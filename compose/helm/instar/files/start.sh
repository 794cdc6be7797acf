# Starts the server. The file is how one pod gets --force-new-cluster, and only once.
if rm force-new-cluster 2>/dev/null; then set -- "$@" --force-new-cluster; fi
exec /usr/local/bin/instar "$@"
