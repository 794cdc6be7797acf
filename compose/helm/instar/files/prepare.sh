# Runs once in each new pod, before its member starts.
data=/var/lib/instar/data
# With authentication on, a member without a peer certificate cannot add or replace itself.
lacks_credentials() {
  [ ! -f $data/member/identity ] && [ "$PEER_TLS" != true ] && [ -n "${ETCDCTL_USER:-}" ] &&
    case $(instarctl auth status 2>&1) in *"Status: true"*) true ;; *) false ;; esac
}
if [ -f $data/member/identity ] && [ "$AUTO_JOIN" != true ]; then exit 0; fi
if [ ! -f $data/member/identity ] && [ "$REGISTER" != true ]; then
  # If all members started without data, they would found an empty cluster.
  while [ "${FOUNDED:-}" = true ] && ! answer=$(instarctl member list 2>&1); do
    case $answer in *"authentication failed"*) break ;; esac
    echo "$POD has no data, and waits for a quorum. If a majority of the volumes is lost, recover"
    echo "from a survivor, or uninstall and restore: see docs/kubernetes.md."
    sleep 5
  done
  if [ "${IS_VOTER:-}" != true ] || ! lacks_credentials; then exit 0; fi
fi
if [ "$AUTO_JOIN" = true ] && lacks_credentials; then
  old=$(instarctl member list | awk -F ', ' -v url="$PEER_URL" '$4 == url { print $1 }')
  if [ -n "$old" ]; then instarctl member remove "$old"; fi
fi
if ! members=$(instarctl member list); then
  # A member with data must be able to start without a quorum. A new replica cannot.
  test -f $data/member/identity
  exit
fi
case $members in *", $POD, "* | *" $PEER_URL,"*) exit 0 ;; esac
# The server sets old files aside itself, and only if this cluster has their data.
if [ "$REGISTER" = true ]; then
  instarctl member add "$POD" --replica --peer-urls="$PEER_URL"
elif [ "${IS_VOTER:-}" = true ]; then
  instarctl member add "$POD" --peer-urls="$PEER_URL"
fi
