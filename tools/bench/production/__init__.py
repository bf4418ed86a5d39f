"""The loads of a production cluster: TLS, HTTP/2, a second node and guards."""
