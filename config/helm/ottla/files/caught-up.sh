# shellcheck shell=sh
# The startup probe. It passes once this broker's replicas and its vote have caught up, so that a rolling
# restart or an eviction does not stop the next broker too early. Readiness does not cover that.

node=$(node_id)

# The wait is bounded, so that a partition that never catches up cannot keep the pod out of service.
if [ $(($(date +%s) - $(cat /tmp/started))) -ge "$CATCH_UP_SECONDS" ]; then
  # A serving broker is ready without a quorum, but the next one to restart could not return.
  if ottla topic list --timeout 5s >/dev/null; then
    ottla quorum describe --timeout 10s >/dev/null || [ $? != 3 ] || die 'the quorum has no leader'
  fi
  exit 0
fi

# Unlike a check of the next broker, this passes while another pod is down.
exec ottla node can-stop --after "$node" --timeout 10s
