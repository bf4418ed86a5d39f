apiVersion: v2
name: piko
description: A tunneling gateway. Services behind NAT open outbound tunnels to it, and clients reach them through any node.
type: application
version: 0.7.0
# The Piko version, and the image tag unless image.tag is set.
appVersion: "0.7.0"
kubeVersion: ">=1.25.0-0"
