# A plugin has no file system, which Coraza expects by default.
.PHONY: build
build:
	go tool piko-build waf.wasm -tags no_fs_access
