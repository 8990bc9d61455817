# shellcheck shell=sh
# Runs after an upgrade or rollback. Unregisters the removed nodes once they have stopped, and
# restores the number of voters. Each step can be repeated.
# With dedicated voters it also runs after the installation, to give them all votes.

unregister_removed() {
  while read -r node state hosted; do
    if is_wanted "${node:-0}"; then continue; fi
    [ "$hosted" = 0 ] || die "node $node was removed but still has $hosted replicas;" \
      'upgrade again with hooks to drain it, or restore the previous number of replicas'
    [ "$state" = fenced ] || { echo "waiting for node $node to stop"; return 1; }
    ottla node unregister "$node" --execute --if-exists || return 1
  done <<TABLE
$(printf '%s\n' "$1" | own_nodes)
TABLE
}

# The pool that votes has the ids from `first`.
if [ "$DEDICATED_VOTERS" -gt 0 ]; then
  first=$FIRST_VOTER size=$DEDICATED_VOTERS target=$DEDICATED_VOTERS
else
  first=0 size=$REPLICAS target=$((REPLICAS < MAX_VOTERS ? REPLICAS : MAX_VOTERS))
fi
promoted=''

# survey NODES MEMBERS: counts the voters and the pool's registered nodes, and lists the pool's
# learners. `displaced` is a broker that votes although there are dedicated voters.
survey() {
  voters=0 registered=0 learners='' displaced=''
  while read -r node role _; do
    case $role in
      leader | voter)
        voters=$((voters + 1))
        if [ "$node" -lt "$first" ] && is_wanted "$node"; then displaced=$node; fi
        ;;
      learner) ;;
      *) continue ;;
    esac
    if [ "$node" -ge "$first" ] && is_wanted "$node" && printf '%s\n' "$1" | first_column_has "$node"; then
      registered=$((registered + 1))
      if [ "$role" = learner ]; then learners="$learners $node"; fi
    fi
  done <<TABLE
$2
TABLE
}

# The two StatefulSets restart concurrently, so a quorum that spans both could lose two voters.
move_votes() {
  if [ -z "$displaced" ]; then return 0; fi
  echo "moving the vote of node $displaced; $registered of $size dedicated voters have joined"
  [ "$registered" -ge "$size" ] || return 1
  for node in $learners; do ottla quorum add-voter "$node" || return 1; done
  ottla quorum remove-voter "$displaced"
  return 1
}

# The number of voters that the racks allow. Prints nothing if the cluster does not respond.
voters_max() {
  ottla cluster status --output json | while read -r key value; do
    if [ "$key" = '"voters_max":' ]; then echo "${value%,}"; fi
  done
}

# The quorum leader promotes new nodes itself, but not one that stayed after a hook took its vote.
restore_voters() {
  if [ "$voters" -ge "$target" ]; then return 0; fi
  if [ "$registered" -ge "$size" ] && allowed=$(voters_max) && [ "$voters" -ge "${allowed:-$target}" ]; then
    echo "keeping $voters voter(s), because more would not help if a zone fails"
    return 0
  fi
  echo "waiting for $((target - voters)) more voter(s)"
  [ "$registered" -ge "$target" ] || return 1
  for node in $learners; do
    # Once is enough to make a node eligible again. The leader may prefer one in another rack.
    case "$promoted " in *" $node "*) continue ;; esac
    if ottla quorum add-voter "$node"; then promoted="$promoted $node"; fi
    break
  done
  return 1
}

create_profile "$SEED_BROKERS"
deadline=$(($(date +%s) + WAIT_SECONDS))
until nodes=$(ottla node list) && unregister_removed "$nodes" &&
  members=$(ottla quorum describe) && survey "$nodes" "$members" && move_votes && restore_voters; do
  [ "$(date +%s)" -lt "$deadline" ] ||
    die "the upgrade is applied, but the cluster did not settle in $WAIT_SECONDS s; check the pods and upgrade again"
  sleep 3
done
echo 'the brokers and voters match the release'
