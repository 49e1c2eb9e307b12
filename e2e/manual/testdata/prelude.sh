# Runs before every block. Exported variables carry over to the next block, as in a reader's terminal.
source "$MANUAL_DIR/env.sh"
trap 'export -p > "$MANUAL_DIR/env.sh"' EXIT
set -e -o pipefail

# serve LOG PATTERN ARGS...: starts pontoon in the background, and waits until it prints PATTERN.
serve() {
  local log=$1 pattern=$2
  shift 2
  : > "$log"
  "$MANUAL_PONTOON" "$@" >> "$log" 2>&1 &
  until grep -q "$pattern" "$log"; do
    if ! kill -0 $! 2> /dev/null; then cat "$log"; return 1; fi
    sleep 0.1
  done
}

pontoon() {
  case $1 in
    server) serve "$(mktemp "$MANUAL_DIR/server.XXXX")" 'ready to serve client requests' "$@" ;;
    dev) serve "$MANUAL_DIR/dev.log" '^Stop:' "$@" --client-port 0 ;;
    *)
      if [[ $("$MANUAL_PONTOON" "$@" --help) == *'-y, --yes'* ]]; then set -- "$@" --yes; fi
      "$MANUAL_PONTOON" "$@"
      ;;
  esac
}

etcdctl() (
  # etcdctl rejects a flag whose variable is also set.
  if [[ $* == *--endpoints* ]]; then unset ETCDCTL_ENDPOINTS; fi
  if [[ $* == *'user add'* || $* == *'user passwd'* ]]; then
    "$MANUAL_ETCDCTL" "$@" --interactive=false <<< secret
  else
    "$MANUAL_ETCDCTL" "$@"
  fi
)

member_id() { etcdctl member list | awk -F ', ' -v name="$1" '$3 == name { print $1 }'; }
