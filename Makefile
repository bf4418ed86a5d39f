.PHONY: piko demo plugins test test-parts test-plugins test-programs test-compat simulation fuzz lint bench bench-quick million image image-test dist package-test alerts chart programs pages chaos soak versions cross

# The program, optimised: bin/piko. Its debug information, for backtraces and perf, is beside it: bin/piko.debug
piko:
	tools/setup build
	cargo build --release --bin piko
	tools/split target/release/piko bin/piko

# A whole cluster on this machine, until Ctrl-C.
demo:
	tools/setup build
	cargo run --profile demo --bin piko -- demo

# Rebuilds plugins/dist. Needs: rustup target add wasm32-unknown-unknown
plugins:
	tools/setup build
	tools/plugins

# Unit tests, the program end to end, and what of `make programs` is quick and needs nothing of PyPI or npm.
# Most tests wait for most of their time: so many at once take half as long, on two cores.
test: export RUST_TEST_THREADS ?= $(shell echo $$((3 * $$(getconf _NPROCESSORS_ONLN))))
test:
	tools/setup test programs-few
	cargo test --workspace --test e2e
	$(MAKE) --jobs=2 test-parts test-programs test-compat

# All but `e2e`, the program end to end, which takes the whole machine.
test-parts:
	+cargo test --workspace --lib --bins --test '*[!2]?'
	+cargo test --workspace --doc
	+cargo build --workspace --example embed
	tests/embed
	$(MAKE) test-plugins

test-plugins:
	+cd plugins && cargo test --workspace --quiet
	+tests/plugins/new

test-programs:
	PIKO=target/debug/piko tests/programs/run aria2 git redis-server registry rsync ssh

# Fails if anything that a release offered is gone: tests/compat/README.md.
test-compat:
	python3 tests/compat target/debug/piko

# Earlier releases, built from history, in a cluster with the current build. Several minutes the first time.
versions:
	tools/setup build
	tests/versions

# Does it compile for Windows and macOS?
cross:
	tools/setup cross
	tools/cross

# The pages of inspector and cluster in Chromium, looked at by axe-core (npm), too. SHOTS names a folder that keeps the pictures.
pages: AXE := target/axe/package/axe.js
pages:
	tools/setup pages
	cargo build --bin piko
	test -f $(AXE) || { mkdir -p target/axe && cd target/axe && npm pack --silent axe-core@4.14.1 && tar xzf axe-core-4.14.1.tgz; }
	AXE=$(AXE) tests/pages/run

# The cluster's tables and links in CLUSTER_SEEDS (10000) worlds of faults.
simulation:
	tools/setup build
	CLUSTER_SEEDS=$${CLUSTER_SEEDS:-10000} cargo test --release -p piko-cluster --test simulation

# Feeds every parser with damaged input, FUZZ_SECONDS (60) each.
fuzz:
	tools/setup build
	tools/fuzz

lint:
	tools/setup lint
	tools/deny
	tools/docs
	tools/imports
	tools/embedded
	tools/lint/scripts
	cargo fmt --check
	cd plugins && cargo fmt --check
	cargo clippy --workspace --all-targets -- -D warnings

# Compares throughput, CPU, latency and memory; writes docs/benchmarks.md. About half an hour.
bench: piko
	tools/setup bench
	python3 tools/bench --write

# The comparison with NGINX, plugin overhead and memory only; writes docs/benchmarks.md. About six minutes.
bench-quick: piko
	tools/setup bench
	python3 tools/bench --only curve,bodies,plugins,memory --rounds 10 --write

# piko:latest, in the local container engine.
image:
	tools/image

# The image and docs/demo, run. Says so where no engine is.
image-test:
	tests/image/run

# Everything that is published, in dist/: docs/packaging.md.
dist:
	tools/dist

# A million mixed requests on kept connections, none of which may be lost. Some minutes.
million: piko
	tools/setup bench
	python3 tools/bench/million.py

# The Debian package in dist/, installed, started, upgraded and removed in a container.
package-test:
	tests/package/run

# deploy/alerts: syntax, tests, runbooks. deploy/dashboards: does every panel have data?
alerts:
	tools/alerts
	cargo build --bin piko
	tests/dashboards/run

# The Helm chart and the Kustomize base: rendered, against schemas, equal.
chart:
	tools/chart

# git, redis, gRPC and others, direct and through nodes and balancers; writes docs/compatibility.md. Some ten minutes.
programs: piko
	tools/setup programs
	tests/programs/run --write

# Faults of a running cluster, beside NGINX and HAProxy; writes docs/reliability.md. Some ten minutes; needs root.
chaos: piko
	tools/setup test
	python3 tests/faults $(if $(ONLY),--only $(ONLY),--write)

# Mixed traffic for SOAK_SECONDS (1800): is anything lost, does anything grow? Needs root.
soak: piko
	tools/setup test
	python3 tests/faults/soak.py
