# Waits until the cluster serves. With a password, it then creates the user root and enables
# authentication, unless that is on.
until status=$(instarctl auth status 2>&1); do
  echo "$status"
  case $status in *"authentication failed"*)
    echo "root has another password than the Secret. Correct the Secret, or run this in a pod:"
    echo "  echo NEW | ETCDCTL_PASSWORD=OLD instarctl user passwd root --interactive=false"
    exit 1
  esac
  sleep 2
done
if [ "$ENABLE_AUTH" != true ]; then exit 0; fi
case $status in *"Status: true"*) exit 0 ;; esac
# `user passwd` would end the password at its first space.
if instarctl user get root >/dev/null 2>&1; then instarctl user delete root; fi
instarctl user add root --new-user-password="$ETCDCTL_PASSWORD"
instarctl user grant-role root root
instarctl auth enable
