"""A bidirectional gRPC echo: `PORT` serves it, and `PORT METADATA` streams standard input through it."""

import json
import sys
from concurrent.futures import ThreadPoolExecutor

import grpc

address = f"127.0.0.1:{sys.argv[1]}"
if len(sys.argv) == 2:
    methods = {"Echo": grpc.stream_stream_rpc_method_handler(lambda requests, _: requests)}
    server = grpc.server(ThreadPoolExecutor(20), [grpc.method_handlers_generic_handler("test.Test", methods)])
    server.add_insecure_port(address)
    server.start()
    server.wait_for_termination()
else:
    channel = grpc.insecure_channel(address, [("grpc.enable_http_proxy", 0), ("grpc.enable_retries", 0)])
    metadata = list(json.loads(sys.argv[2]).items())
    try:
        for line in channel.stream_stream("/test.Test/Echo")(map(str.encode, sys.stdin), metadata=metadata):
            print(line.decode(), end="", flush=True)
    except grpc.RpcError as error:
        sys.exit(f"{error.code().name}: {error.details()}")
