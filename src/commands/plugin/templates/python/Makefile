# Do not add --stub-wasi: clocks would trap and random values would repeat.
.PHONY: build
build: .venv/installed
	VIRTUAL_ENV=$(CURDIR)/.venv .venv/bin/componentize-py -d sdk/wit -w full-plugin componentize -p . -p sdk piko._component -o {{ident}}.wasm
	.venv/bin/python sdk/patch_runtime.py {{ident}}.wasm

# Type stubs for editors and `MYPYPATH=sdk:bindings mypy --strict plugin.py`.
bindings: .venv/installed
	rm -rf $@ && .venv/bin/componentize-py -d sdk/wit -w full-plugin bindings $@

.venv/installed: requirements.txt
	python3 -m venv .venv
	.venv/bin/pip install --quiet --disable-pip-version-check -r requirements.txt
	touch $@
