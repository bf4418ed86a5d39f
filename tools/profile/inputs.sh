# shellcheck shell=bash disable=SC2034
# What the profile covers, and what it was made from. Sourced in the root of the repository.
profile=tools/profile/piko.profdata
stamp=tools/profile/piko.stamp

# The packages that requests go through. Generic code of any other is compiled, and so profiled, where it is used.
crates=(
  piko piko-agent piko-auth piko-body piko-gateway piko-net piko-plugin-host piko-policy piko-service piko-telemetry piko-tunnel piko-wire
  bytes h2 http http-body http-body-util httparse hyper hyper-util mio pingora-core pingora-http pingora-proxy prometheus
  rustls tokio tokio-rustls tokio-util wasmtime wasmtime-internal-fiber
)

of_profile() { echo "profile $(cksum <"$profile")"; }

of_compiler() { rustc --version; }

# Of the request path only, so that most changes leave the profile current.
of_sources() {
  local sources=(gateway/src/{downstream,ingress,peer,proxy,route} agent/src/{serve,service,tunnel})
  sources+=(crates/{net,policy,service,tunnel}/src)
  echo "sources $(find Cargo.lock "${sources[@]}" -type f | LC_ALL=C sort | xargs cat | cksum)"
}

is_recorded() { grep -qxF "$1" "$stamp" 2>/dev/null; }

profile_state() {
  if [[ ! -f $profile ]] || ! is_recorded "$(of_profile)"; then
    echo "missing or damaged"
  elif ! is_recorded "$(of_compiler)"; then
    echo "for another compiler"
  elif ! is_recorded "$(of_sources)"; then
    echo stale
  else
    echo current
  fi
}
