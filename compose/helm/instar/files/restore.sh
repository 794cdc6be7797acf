# Restores the archive, or else the file BACKUP, as a cluster of the first pod. The others then join
# it. The arguments are flags of `archive export`.
cd /var/lib/instar
if [ -e data/member ]; then
  echo "$KEEP_OR_DELETE"
  exit 1
fi
if [ -z "$BACKUP" ]; then
  if [ -d /etc/instar/identities ]; then
    for key in /etc/instar/identities/*; do set -- "$@" --identity="$key"; done
  fi
  BACKUP=export.db
  if ! instarctl archive export "$ARCHIVE_URL" $BACKUP --write-out=json "$@"; then
    echo "Keys go in restore.identitySecretName, and other flags in restore.exportArgs."
    exit 1
  fi
fi
instarctl snapshot restore "$BACKUP" --data-dir=data --name="$POD" \
  --initial-cluster="$POD=$PEER_URL" --initial-advertise-peer-urls="$PEER_URL" \
  --initial-cluster-token="$TOKEN" ${BUMP:+--bump-revision="$BUMP" --mark-compacted}
rm -f export.db
