.PHONY: piko agent agent-image test-agent test-arm test-destinations bench-destinations bench-dynamic test-install demo plugins docs test test-parts test-plugins test-programs test-compat test-docs test-templates simulation fuzz lint bench bench-quick bench-features bench-plugins bench-policies million image image-test dist package-test alerts chart programs pages chaos soak versions cross test-forward-auth test-login test-openapi test-ports test-docker test-kubernetes bench-ports bench-agents bench-scale test-go test-sdks test-sdk-install

# Builds the release binary bin/piko, and its debug symbols (for backtraces and perf) in bin/piko.debug.
piko:
	tools/setup build
	cargo build --release --bin piko
	tools/split target/release/piko bin/piko

# Builds the agent-only binary bin/piko-agent, which is static on Linux.
agent:
	tools/setup build
	tools/agent

# Builds piko-agent:latest in the local container engine.
agent-image:
	tools/image --agent

# Runs the agent-only binary and its image against a node. The image tests need root.
test-agent: agent
	tools/setup test
	cargo build --workspace --bin piko
	python3 tests/agent-only bin/piko-agent target/debug/piko

# Builds the agent for aarch64 and armv7, and runs its tests under qemu-user.
test-arm:
	tools/setup test arm
	cargo build --workspace --bin piko
	tests/arm target/debug/piko

# Runs `cargo install` of both builds from the git URL of HEAD, and `cargo package` of the agent. Compiles from scratch.
test-install:
	tools/setup build
	tests/agent-only/install
	tools/package-agent

# Runs a local cluster until Ctrl-C.
demo:
	tools/setup build
	cargo run --profile demo --no-default-features --features server --bin piko -- demo

# Rebuilds plugins/dist. Needs: rustup target add wasm32-unknown-unknown
plugins:
	tools/setup build
	tools/plugins

# Regenerates docs/reference/{cli,configuration,errors,metrics}.md and config/*.yaml. `make test` fails if they are stale.
docs:
	tools/setup build
	UPDATE_DOCS=1 cargo test --workspace --test reference

# Runs unit and end-to-end tests, and the quick subset of `make programs` that needs no PyPI or npm packages. Tests
# mostly wait, so three threads per core halve the run time on two cores.
test: export RUST_TEST_THREADS ?= $(shell echo $$((3 * $$(getconf _NPROCESSORS_ONLN))))
test:
	tools/setup test programs-few
	cargo test --workspace --test e2e
	$(MAKE) --jobs=2 test-parts test-programs test-compat test-docs test-go

# Everything except `e2e`, which needs the whole machine.
test-parts:
	+cargo test --workspace --lib --bins --test '*[!2]?'
	+cargo test --workspace --doc
	+cargo build --workspace --examples
	tests/embed
	$(MAKE) test-sdks
	$(MAKE) test-plugins

test-plugins:
	+cd plugins && cargo test --workspace --quiet
	+tests/plugins/new

# Tests the Python and Node.js packages with common frameworks, and their guides' examples. Needs PyPI and npm once.
test-sdks:
	+cargo build --workspace --lib --examples
	sdk/python/tests/run target/debug/piko target/debug/libpiko_python.so
	sdk/node/tests/run target/debug/piko target/debug/libpiko_node.so

# Installs both packages from a wheel, a tarball and the Git URL of HEAD. SDK_CARGO_PROFILE=dev is faster.
test-sdk-install:
	cargo build --workspace --bin piko
	sdk/python/tests/run --install target/debug/piko
	sdk/node/tests/run --install target/debug/piko

test-programs:
	PIKO=target/debug/piko tests/programs/run aria2 git redis-server registry rsync ssh

# Runs Go clients of Piko's wire protocol; GO_PIKO=path/to/piko adds Piko's own agent. See tests/go/README.md.
test-go:
	tests/go/run target/debug/piko

# Runs the commands of the quickstart and the guides. See tests/docs/README.md.
test-docs:
	python3 tests/docs target/debug/piko

# Fails if anything that a release offered was removed. See tests/compat/README.md.
test-compat:
	python3 tests/compat target/debug/piko

# Builds and runs the Go, TypeScript, JavaScript, Python and C plugin templates, and the Rust examples. Needs Go, npm,
# PyPI and `rustup target add wasm32-wasip2`.
test-templates: piko
	tests/plugins/templates
	PIKO=bin/piko tests/plugins/rust-libraries
	PIKO=bin/piko tests/plugins/examples

# Runs forward authentication against oauth2-proxy, from PATH or OAUTH2_PROXY. Skipped if there is none.
test-forward-auth:
	cargo build --workspace --bin piko
	python3 tests/forward-auth target/debug/piko

# Runs psql, pgbench, redis-benchmark, ssh, iperf3 and dig through public ports. Under a minute.
test-ports:
	tools/setup build ports
	cargo build --workspace --bin piko
	python3 tests/ports target/debug/piko

# Runs curl, ssh, psql, requests, Chromium and Vite through destinations in two networks. Needs root, and npm once.
test-destinations:
	tools/setup build destinations
	cargo build --workspace --bin piko
	test -d .cache/vite/node_modules/vite || npm install --silent --prefix .cache/vite vite@6
	python3 tests/destinations target/debug/piko

# Installs the chart and the Kustomize base on a real cluster. Needs root; see tests/kubernetes/README.md.
test-kubernetes:
	tools/setup build kubernetes
	tests/kubernetes/setup
	cargo build --workspace --bin piko
	python3 tests/kubernetes target/debug/piko $(if $(ONLY),--only $(ONLY))

# Follows the Compose guide with a Docker engine of its own. Needs root.
test-docker:
	tools/setup build docker
	cargo build --workspace --bin piko
	python3 tests/docker target/debug/piko

# Runs earlier releases with the current build. Builds them from Git history, which takes minutes the first time,
# unless PIKO_RELEASE_<commit>=PATH names a binary.
versions:
	tools/setup build
	tests/versions

# Checks that the code compiles for Windows and macOS.
cross:
	tools/setup cross
	tools/cross

# Tests the inspector and cluster web pages in Chromium, with axe-core (npm). Set SHOTS to a directory to keep
# screenshots.
pages: AXE := target/axe/package/axe.js
pages:
	tools/setup pages
	cargo build --bin piko
	test -f $(AXE) || { mkdir -p target/axe && cd target/axe && npm pack --silent axe-core@4.14.1 && tar xzf axe-core-4.14.1.tgz; }
	AXE=$(AXE) tests/pages/run

# Follows the login guide in Chromium, with real providers and two nodes behind NGINX and Traefik. DEX and KEYCLOAK
# add those providers; see tests/login/run.
test-login:
	tools/setup login
	cargo build --bin piko
	npm ci --silent --prefix tests/login
	tests/login/run

# Calls every operation of the admin API with a generated client. Needs PyPI once.
test-openapi:
	tools/setup test
	cargo build --workspace --bin piko
	python3 -m venv .cache/openapi
	.cache/openapi/bin/pip install --quiet openapi-python-client==0.29.1
	.cache/openapi/bin/python tests/openapi/run

# Simulates cluster replication and links under faults, for CLUSTER_SEEDS (10000) seeds.
simulation:
	tools/setup build
	CLUSTER_SEEDS=$${CLUSTER_SEEDS:-10000} cargo test --release -p piko-cluster --test simulation

# Fuzzes every parser for FUZZ_SECONDS (60) each.
fuzz:
	tools/setup build
	tools/fuzz

lint:
	tools/setup lint
	tools/deny
	tools/docs
	tools/imports
	tools/embedded
	tools/agent-deps
	tools/lint/scripts
	cargo fmt --check
	cd plugins && cargo fmt --check
	cargo clippy --workspace --all-targets -- -D warnings

# Compares Piko with NGINX and other tunnels; writes docs/benchmarks.md. About eight minutes. GO_PIKO, RATHOLE, PIKO_PGO
# (paths of binaries) and FRP (the directory of frps and frpc) each add a system.
bench: piko
	tools/setup bench
	python3 tools/bench/compare.py --write

# The small GET of `make bench`; prints only. About two minutes.
bench-quick: piko
	tools/setup bench
	python3 tools/bench/compare.py --only small

# Bodies, memory, HTTP/2, bulk transfer, slow links and more; writes docs/benchmarks-features.md. About half an hour.
# ONLY=bulk,memory prints those parts instead.
bench-features: piko
	tools/setup bench
	python3 tools/bench $(if $(ONLY),--only $(ONLY),--write)

# Plugin calls and waiting plugins against their targets; BASELINE=path/to/older/piko adds that comparison. About three minutes.
bench-plugins: piko
	tools/setup bench
	python3 tools/bench/plugins.py $(if $(BASELINE),--baseline "$(BASELINE)")

# Endpoint policies against their targets. About 90 seconds.
bench-policies: piko
	tools/setup bench
	python3 tools/bench/policies.py

# Public ports and SNI against their targets; RATHOLE=path/to/rathole adds that comparison. About 90 seconds.
bench-ports: piko
	tools/setup bench-ports
	python3 tools/bench/ports.py

# Destinations, agent reloads and the inventory against their targets. About two minutes.
bench-destinations: piko
	tools/setup bench-ports
	python3 tools/bench/destinations.py

# A write through the configuration API against a full reload. About a minute.
bench-dynamic: piko
	tools/setup test bench-ports
	python3 tools/bench/dynamic.py

# Go agents and in-process serving against their targets; GO_PIKO=path/to/piko adds the former. About 90 seconds.
bench-agents: piko
	tools/setup bench-ports
	cargo build --release -p bench-service
	python3 tools/bench/agents.py

# A million endpoints, 15,000 tunnels and 64 nodes, for docs/operate/sizing.md. About four minutes.
bench-scale: piko
	tools/setup bench
	python3 tools/bench/scale.py

# Builds piko:latest in the local container engine.
image:
	tools/image

# Runs the image and docs/demo. Reports it if there is no container engine.
image-test:
	tests/image/run

# Builds all release artifacts into dist/. See docs/contributing/packaging.md.
dist:
	tools/dist

# Sends a million mixed requests over persistent connections; none may be lost. Takes a few minutes.
million: piko
	tools/setup bench
	python3 tools/bench/million.py

# Installs, starts, upgrades and removes the Debian package from dist/ in a container.
package-test:
	tests/package/run

# Checks the syntax, tests and runbooks of deploy/alerts, and that every panel in deploy/dashboards has data.
alerts:
	tools/alerts
	cargo build --bin piko
	tests/dashboards/run

# Renders the Helm chart and the Kustomize base, validates them against schemas and checks that they match.
chart:
	tools/chart

# Runs git, redis, gRPC and other programs directly and through nodes and load balancers; writes docs/compatibility.md.
# About ten minutes.
programs: piko
	tools/setup programs
	tests/programs/run --write

# Injects faults into a running cluster, next to NGINX and HAProxy; writes docs/reliability.md. About ten minutes; needs
# root.
chaos: piko
	tools/setup test
	python3 tests/faults $(if $(ONLY),--only $(ONLY),--write)

# Runs mixed traffic for SOAK_SECONDS (1800) and checks for lost requests, skipped policies and leaks. Needs root.
soak: piko
	tools/setup test
	python3 tests/faults/soak.py
