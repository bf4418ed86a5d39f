# Envoy in front of three nodes: clients on 8000 (HTTP/1, and HTTP/2 without TLS, gRPC too), agents on 8001.
static_resources:
  listeners:
    - name: clients
      address: {socket_address: {address: 0.0.0.0, port_value: 8000}}
      filter_chains:
        - filters:
            - name: envoy.filters.network.http_connection_manager
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
                stat_prefix: clients
                # Take the client's address from the connection, not from its X-Forwarded-For.
                use_remote_address: true
                # The nodes trust every forwarding header from here, so discard those of the client. Envoy then
                # sets X-Forwarded-For and X-Forwarded-Proto, and the nodes set X-Forwarded-Host.
                early_header_mutation_extensions:
                  - name: envoy.http.early_header_mutation.header_mutation
                    typed_config:
                      "@type": type.googleapis.com/envoy.extensions.http.early_header_mutation.header_mutation.v3.HeaderMutation
                      mutations:
                        - remove_on_match: {key_matcher: {prefix: x-forwarded-}}
                        - remove: forwarded
                # 0 disables the timeout. Nodes and services have their own.
                stream_idle_timeout: 0s
                request_timeout: 0s
                # Keep the service's Server header.
                server_header_transformation: PASS_THROUGH
                generate_request_id: false
                # Accept HTTP/1.0 clients and trailers.
                http_protocol_options: {accept_http_10: true, enable_trailers: true}
                # Unlisted upgrades get 403, so list all that your services use.
                upgrade_configs: [{upgrade_type: websocket}, {upgrade_type: piko-tcp}, {upgrade_type: piko-udp}]
                route_config:
                  request_headers_to_add:
                    - header: {key: x-real-ip, value: "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%"}
                      append_action: OVERWRITE_IF_EXISTS_OR_ADD
                  virtual_hosts:
                    - name: proxy
                      domains: ["*"]
                      routes: [{match: {prefix: /}, route: {cluster: proxy, timeout: 0s, retry_policy: {retry_on: refused-stream}}}]
                http_filters:
                  - name: envoy.filters.http.router
                    typed_config:
                      "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
                      suppress_envoy_headers: true
    - name: agents
      address: {socket_address: {address: 0.0.0.0, port_value: 8001}}
      filter_chains:
        - filters:
            - name: envoy.filters.network.http_connection_manager
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
                stat_prefix: agents
                stream_idle_timeout: 0s
                upgrade_configs: [{upgrade_type: piko-tunnel}, {upgrade_type: websocket}]
                route_config:
                  virtual_hosts:
                    - name: upstream
                      domains: ["*"]
                      routes: [{match: {prefix: /}, route: {cluster: upstream, timeout: 0s}}]
                http_filters:
                  - name: envoy.filters.http.router
                    typed_config:
                      "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
  clusters:
    - name: proxy
      type: STRICT_DNS
      lb_policy: LEAST_REQUEST
      # Envoy's defaults are 1,024 each. The nodes enforce their own limits.
      circuit_breakers: {thresholds: [{max_connections: 65536, max_pending_requests: 65536, max_requests: 65536}]}
      # HTTP/2 stays HTTP/2, for gRPC.
      typed_extension_protocol_options:
        envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
          "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
          use_downstream_protocol_config:
            http_protocol_options: {enable_trailers: true}
            # Stay below a node's limit of 128 streams per connection.
            http2_protocol_options: {max_concurrent_streams: 100}
      load_assignment:
        cluster_name: proxy
        endpoints:
          - lb_endpoints:
              - endpoint: {address: {socket_address: {address: piko-1, port_value: 8000}}}
              - endpoint: {address: {socket_address: {address: piko-2, port_value: 8000}}}
              - endpoint: {address: {socket_address: {address: piko-3, port_value: 8000}}}
    - name: upstream
      type: STRICT_DNS
      lb_policy: ROUND_ROBIN
      # Envoy's defaults are 1,024 each. The nodes enforce their own limits.
      circuit_breakers: {thresholds: [{max_connections: 65536, max_pending_requests: 65536, max_requests: 65536}]}
      load_assignment:
        cluster_name: upstream
        endpoints:
          - lb_endpoints:
              - endpoint: {address: {socket_address: {address: piko-1, port_value: 8001}}}
              - endpoint: {address: {socket_address: {address: piko-2, port_value: 8001}}}
              - endpoint: {address: {socket_address: {address: piko-3, port_value: 8001}}}
