.PHONY: piko help demo agent image agent-image dist desktop-agent release-check advisories profile plugins docs lint test bench fuzz cross programs chaos soak versions

piko: ## Build bin/piko, with its debug symbols in bin/piko.debug
	tools/setup build
	tools/pgo --release
	tools/split $(or $(CARGO_TARGET_DIR),target)/pgo/release/piko bin/piko

help: ## List the targets and suites
	@sed -n 's/^\([a-z-]*\):.*## /\1\t/p' Makefile | expand -t 14
	@for run in tests/run tools/bench/run; do echo && $$run --list; done

demo: ## Run a local cluster until Ctrl-C
	tools/setup demo
	cargo run --profile demo --no-default-features --features server,aws-lc-rs --bin piko -- demo

agent: ## Build the agent-only binary bin/piko-agent, which is static on Linux
	tools/setup build
	tools/agent

image: ## Build piko:latest in the local container engine
	tools/image

agent-image: ## Build piko-agent:latest in the local container engine
	tools/image --agent

dist: ## Build all release artifacts into dist/
	tools/dist

desktop-agent: ## On macOS or Windows, build and smoke-test the agent's archive in dist/
	tools/desktop-agent

release-check: ## Run every suite on dist/, or continue; SKIP="SUITE SUITE:TEXT" accepts skips (hours, needs root)
	tools/setup test image package
	test -f dist/SHA256SUMS || tools/dist
	tests/release-check --skip="$(SKIP)" $(SUITE)

advisories: ## Check the dependencies against the RustSec database
	tools/deny advisories

profile: ## Regenerate the optimization profile of the release builds
	tools/setup build bench
	tools/profile/update

plugins: ## Rebuild plugins/dist; needs `rustup target add wasm32-unknown-unknown`
	tools/setup lint
	tools/plugins

docs: ## Regenerate the references and config/*.yaml
	tools/setup build
	UPDATE_DOCS=1 cargo test --workspace --test reference

lint: ## Check formatting, Clippy, dependencies, imports, scripts, links and built plugins
	tools/lint/all
	cargo clippy --workspace --all-targets -- -D warnings

test: ## Run the tests, or one SUITE=NAME
	tests/run $(SUITE)

bench: piko ## Compare with NGINX and HAProxy, or run one SUITE=NAME
	tools/bench/run $(SUITE)

fuzz: ## Fuzz every parser for FUZZ_SECONDS (60)
	tools/setup build
	tools/fuzz

cross: ## Check that the code compiles for Windows and macOS
	tools/setup cross
	tools/cross

programs: piko ## Run third-party programs through Piko, and write docs/compatibility.md (10 minutes)
	tools/setup programs
	tests/programs/run --write

chaos: piko ## Inject faults, and write docs/reliability.md (25 minutes, needs root)
	tools/setup test chaos
	python3 tests/faults $(if $(ONLY),--only $(ONLY),--write)

soak: piko ## Check SOAK_SECONDS (1800) of mixed traffic for losses and leaks (needs root)
	tools/setup test
	python3 tests/faults/soak.py

versions: ## Run earlier releases with this build; PIKO_RELEASE_<commit>=PATH saves building one
	tools/setup build
	tests/versions

# Aliases of suites, such as test-login, bench-quick and image-test.
SUITES := $(addprefix test-,$(shell tests/run --names)) $(addprefix bench-,$(shell tools/bench/run --names))
ALIASES := $(SUITES) alerts chart image-test million package-test pages simulation
.PHONY: $(ALIASES)
$(ALIASES):
	@$(MAKE) $(if $(filter bench-% million,$@),bench,test) SUITE=$(patsubst test-%,%,$(patsubst bench-%,%,$(@:-test=)))
