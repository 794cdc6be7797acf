# Restores the archive as a cluster of the first pod. The others then join it. The arguments are
# flags of `archive export`.
cd /var/lib/instar
if [ -d /etc/instar/identities ]; then
  for key in /etc/instar/identities/*; do set -- "$@" --identity="$key"; done
fi
exported=$(instarctl archive export "$ARCHIVE_URL" export.db --write-out=json "$@")
echo "$exported"
bump=$(echo "$exported" | sed -n 's/.*"bump_revision": *\([0-9]*\).*/\1/p')
instarctl snapshot restore export.db --data-dir=data --name="$POD" \
  --initial-cluster="$POD=$PEER_URL" --initial-advertise-peer-urls="$PEER_URL" \
  --initial-cluster-token="$TOKEN" --bump-revision="$bump" --mark-compacted
rm export.db
