# Creates the user root and enables authentication. Once that is on, it only checks the password.
until status=$(instarctl auth status 2>&1); do
  echo "$status"
  case $status in *"authentication failed"*)
    echo "root has another password than the Secret: run 'instarctl user passwd root' first"
    exit 1
  esac
  sleep 2
done
case $status in *"Status: true"*) exit 0 ;; esac
# `user passwd` would end the password at its first space.
if instarctl user get root >/dev/null 2>&1; then instarctl user delete root; fi
instarctl user add root --new-user-password="$ETCDCTL_PASSWORD"
instarctl user grant-role root root
instarctl auth enable
