# shellcheck shell=sh
# Runs before an upgrade or rollback. Drains the brokers that it is about to remove, and takes the
# votes of all removed nodes. If this script fails, Helm changes nothing.
#
# It decides at run time, because a rollback replays an old rendering of the hook.

# Cancels the drains, so that a scale-down that failed leaves no broker half removed.
give_up() {
  for node in $leaving; do ottla node decommission "$node" --cancel || true; done
  die "cannot scale down: $1; no pod was removed. Fix the cause above and upgrade again"
}

if ! { create_profile "$SEED_BROKERS" && table=$(ottla node list --timeout 15s); }; then
  # An upgrade must be able to repair a cluster that is down, and to start one that was stopped for its migration.
  if [ "${CURRENT_REPLICAS:-0}" -le "$REPLICAS" ] && [ "${CURRENT_DEDICATED_VOTERS:-0}" -le "$DEDICATED_VOTERS" ]; then
    echo 'the cluster does not respond; continuing, because this upgrade removes no node'
    exit 0
  fi
  die "cannot scale down: the cluster does not respond; no pod was removed." \
    'Repair the cluster, and change TLS or SASL values in a separate upgrade'
fi

leaving='' online='' leaving_voters=''
while read -r node state _; do
  if is_wanted "${node:-0}"; then continue; fi
  if [ "$node" -ge "$FIRST_VOTER" ]; then
    leaving_voters="$leaving_voters $node"
    continue
  fi
  leaving="$leaving $node"
  if [ "$state" = online ]; then online="$online $node"; fi
done <<TABLE
$(printf '%s\n' "$table" | own_nodes)
TABLE
echo "brokers to remove:${leaving:- none}"

# Marks all of them first, so that no replica moves from one leaving broker to another.
for node in $online; do
  ottla config set --broker "$node" ottla.broker.drain=true || give_up "node $node was not marked for draining"
done
for node in $leaving; do
  ottla node decommission "$node" --stall-timeout "$STALL_TIMEOUT" ${THROTTLE:+--throttle "$THROTTLE"} ||
    give_up "node $node was not drained"
done
for node in $leaving; do
  ottla quorum remove-voter "$node" || give_up "node $node is still a voter"
done

# Nodes that stay must vote before each removal, because the leader may move votes in between.
if [ "$DEDICATED_VOTERS" -gt 0 ]; then
  successors=$(seq "$FIRST_VOTER" $((FIRST_VOTER + 2)))
else
  successors=$(seq 0 $((REPLICAS < 3 || MAX_VOTERS < 3 ? 0 : 2)))
fi
for node in $leaving_voters; do
  for successor in $successors; do
    ottla quorum add-voter "$successor" || give_up "node $successor cannot take over a vote"
  done
  ottla quorum remove-voter "$node" || give_up "node $node is still a voter"
done
