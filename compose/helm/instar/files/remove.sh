# Removes the members of the pods in PODS, which the upgrade is about to delete.
for pod in $PODS; do
  id=$(instarctl member list | awk -F ', ' -v host="//$pod." 'index($4, host) { print $1 }')
  if [ -n "$id" ]; then instarctl member remove "$id"; fi
done
