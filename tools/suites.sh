# shellcheck shell=bash
# The command line of tests/run and tools/bench/run. A suite is a function `suite_NAME() { # DESCRIPTION`.

# run_suite MAKE_TARGET [NAME | --list | --names]
run_suite() {
  local target=$1 name=${2:-default} suites
  (($# <= 2)) || { echo "make $target runs one suite at a time, but SUITE is \"${*:2}\"" >&2 && return 2; }
  suites=$(sed -n 's/^suite_\([a-z-]*\)() { # /\1'$'\t/p' "$script")
  case $name in
  --names) cut -f1 <<<"$suites" ;;
  --list) echo "make $target SUITE=NAME" && expand -t 14 <<<"$suites" | sed 's/^/  /' ;;
  *)
    declare -F "suite_$name" >/dev/null || { echo "no suite is called $name; see \`make help\`" >&2 && return 2; }
    "suite_$name"
    ;;
  esac
}

script=$(cd "$(dirname "$0")" && pwd)/${0##*/}
