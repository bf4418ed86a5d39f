# Needs: cargo install wit-bindgen-cli@0.63.0; pip install ziglang==0.17.1; Node.js, whose npx fetches jco
ZIG ?= python3 -m ziglang
JCO ?= npx --yes @bytecodealliance/jco@1.35.0
WIT_BINDGEN ?= wit-bindgen
BUILD = ../../target/plugins/maintenance

.PHONY: ../dist/maintenance.wasm
../dist/maintenance.wasm:
	mkdir -p $(BUILD)
	$(WIT_BINDGEN) c ../../wit --world request-plugin --out-dir $(BUILD)
	$(ZIG) cc --target=wasm32-wasi -mexec-model=reactor -Os -s -Wl,-z,stack-size=65536 -I$(BUILD) -o $(BUILD)/core.wasm \
	  plugin.c $(BUILD)/request_plugin.c $(BUILD)/request_plugin_component_type.o
	$(JCO) new $(BUILD)/core.wasm -o $@
	../../tools/plugin-digests --record plugins/dist/maintenance.wasm
