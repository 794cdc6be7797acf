# Removes the members whose pods are about to be deleted. COUNTS has the size of each StatefulSet
# afterwards, as NAME=COUNT.
if ! members=$(instarctl member list); then
  # A rollback may be what brings the cluster back.
  test "$HOOK" = pre-rollback
  exit
fi
for count in $COUNTS; do
  name=${count%=*}
  numbers=$(echo "$members" | cut -d, -f4 | sed -n "s|.*//$name-\([0-9][0-9]*\)\..*|\1|p" | sort -rn)
  for number in $numbers; do
    if [ "$number" -lt "${count#*=}" ]; then break; fi
    id=$(echo "$members" | awk -F ', ' -v host="//$name-$number." 'index($4, host) { print $1 }')
    if ! instarctl member remove "$id"; then
      echo "cannot remove $name-$number: the members that stay must be healthy"
      instarctl endpoint health --cluster
      exit 1
    fi
  done
done
