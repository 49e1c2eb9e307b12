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

# start_unit NAME ZONE CLIENT PEER: starts a node as systemd would, with n1/pontoon.env and the files in the directory NAME.
start_unit() (
  set -a
  source <(sed "s,/etc/pontoon,$MANUAL_DIR/$1," n1/pontoon.env)
  PONTOON_NAME=$1 PONTOON_NODE_LABELS=zone=$2 PONTOON_DATA_DIR=${PONTOON_DATA_DIR%/*}/$1
  PONTOON_LISTEN_CLIENT_URLS=https://$3 PONTOON_ADVERTISE_CLIENT_URLS=https://$3
  PONTOON_LISTEN_PEER_URLS=https://$4 PONTOON_INITIAL_ADVERTISE_PEER_URLS=https://$4
  "$MANUAL_PONTOON" server >> "$1.log" 2>&1 &
)

# use_age_key FILE stands in for age-keygen. The bytes of the key are all 0x42.
use_age_key() {
  echo AGE-SECRET-KEY-1GFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPQ4EGAEX > "$1"
  export RECIPIENT=age1zvkyg2lqzraa2lnjvqej32nkuu0ues2s82hzrye869xeexvn73equnujwj
}
