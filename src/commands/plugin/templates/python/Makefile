# Needs: pip install -r requirements.txt
# Do not add --stub-wasi: clocks would trap, random values would repeat and errors would have no message.
{{ident}}.wasm: plugin.py wit/plugin.wit
	componentize-py -d wit -w request-plugin componentize plugin -o $@
