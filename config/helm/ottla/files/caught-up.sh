# shellcheck shell=sh
# The startup probe. It passes once this broker's replicas and its vote have caught up, so that a rolling
# restart or an eviction does not stop the next broker too early. /readyz does not cover that.

node=${POD_NAME##*-}

# The wait is bounded, so that a partition that never catches up cannot keep the pod out of service.
if [ $(($(date +%s) - $(cat /tmp/started))) -ge "$CATCH_UP_SECONDS" ]; then exit 0; fi

# Unlike a check of the next broker, this passes while another pod is down.
ottla node can-stop --after "$node" --timeout 10s
