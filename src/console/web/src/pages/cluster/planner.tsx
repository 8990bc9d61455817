/** Chooses topics and nodes, previews the plan, and starts exactly that plan. */

import type { VNode } from "preact";
import { useState } from "preact/hooks";
import {
  Button,
  Card,
  Checkbox,
  ErrorNotice,
  FormDialog,
  Dialog,
  Select,
  TextField,
  toast,
  Warnings,
} from "../../kit";
import { request, useAction, useApi } from "../../lib/api";
import { count, plural } from "../../lib/format";
import { checkOutcome, type Outcome } from "../../lib/outcome";
import { setQuery, useLocation } from "../../lib/router";
import { type Plan, type Topology } from "./model";
import { parseThrottle, PlanView, ThrottleField } from "./moves";

const HINTS: Record<string, string> = {
  rebalance: "Evens out racks, replicas, bytes and leaders over all nodes, as the balancer does.",
  spread: "Moves replicas off all other nodes, and keeps each replication factor.",
  factor: "Adds or removes replicas and spreads the leaders, without pinning the partitions.",
  exact:
    "Gives every partition these replicas. The node that you choose first is the preferred leader.",
};

function split(list: string): string[] {
  return list.split(/[\s,]+/).filter(Boolean);
}

function TopicsField({ value, isOptional }: { value: string; isOptional: boolean }): VNode {
  const known = useApi<{ topics: { name: string }[] }>("/topics", { query: { limit: 200 } });
  // A suggestion replaces the whole text, so each one repeats the topics before the last comma.
  const before = value.slice(0, value.lastIndexOf(",") + 1);
  return (
    <TextField
      label="Topics"
      hint="Separate names with commas."
      placeholder={isOptional ? "All topics" : undefined}
      required={!isOptional}
      suggestions={known.data?.topics.map((it) => before + it.name)}
      value={value}
      onChange={(topics) => setQuery({ topics })}
    />
  );
}

function NodesField({ chosen }: { chosen: number[] }): VNode {
  const { data, error } = useApi<Topology>("/cluster");
  const brokers = data?.nodes.filter((it) => !it.is_controller_only);
  const toggle = (id: number, isChosen: boolean): void =>
    setQuery({ nodes: (isChosen ? [...chosen, id] : chosen.filter((it) => it !== id)).join(",") });
  return (
    <fieldset>
      <legend>Target nodes{chosen.length > 0 && `: ${chosen.join(", ")}`}</legend>
      <ErrorNotice error={error} />
      <div class="row cluster-targets">
        {brokers?.map(({ id, rack, state }) => (
          <Checkbox
            key={id}
            label={`Node ${id}${rack ? ` (${rack})` : ""}${state === "online" ? "" : ", down"}`}
            checked={chosen.includes(id)}
            onChange={(isChosen) => toggle(id, isChosen)}
          />
        ))}
      </div>
    </fieldset>
  );
}

interface PreviewProps {
  plan: Plan;
  onStart: () => void;
  onClose: () => void;
}

function Preview({ plan, onStart, onClose }: PreviewProps): VNode {
  const [throttle, setThrottle] = useState("");
  const dialog = { wide: true, title: "Reassignment plan", onClose };
  const summary = (
    <>
      <Warnings warnings={plan.warnings} />
      <PlanView plan={plan} />
    </>
  );
  if (plan.total === 0 || plan.blockers.length > 0) return <Dialog {...dialog}>{summary}</Dialog>;
  const start = async (): Promise<void> => {
    const { moves, pin } = plan;
    const body = { moves, pin, throttle_bytes_per_second: parseThrottle(throttle) };
    const outcome = await request<Outcome>("POST", "/cluster/reassignments", { body });
    onStart();
    toast(`Started ${plural(checkOutcome(outcome, "Started"), "reassignment")}.`);
  };
  return (
    <FormDialog {...dialog} action="Start reassignment" onSubmit={start}>
      {summary}
      {plan.moves.length < plan.total && (
        <p>Only these {count(plan.moves.length)} start. Preview again when they have finished.</p>
      )}
      {plan.pin && (
        <p class="muted">These partitions are pinned, so the balancer will not move them back.</p>
      )}
      <ThrottleField plan={plan} value={throttle} onChange={setThrottle} />
    </FormDialog>
  );
}

export function Planner({ onStart }: { onStart: () => void }): VNode {
  const { query } = useLocation();
  const [mode, topics] = [query.get("mode") ?? "rebalance", query.get("topics") ?? ""];
  const isRebalance = mode === "rebalance";
  const hasNodes = !isRebalance && mode !== "factor";
  const nodes = hasNodes ? split(query.get("nodes") ?? "").map(Number) : [];
  const factor = query.get("factor") ?? "";
  const [plan, setPlan] = useState<Plan>();
  const { busy, error, run } = useAction();
  const preview = (event: Event): void => {
    event.preventDefault();
    if (busy) return;
    const [path, goal] =
      mode === "factor"
        ? ["/cluster/replication-factor/plan", { replication_factor: Number(factor) }]
        : ["/cluster/reassignments/plan", { mode, nodes }];
    const body = { ...goal, topics: split(topics) };
    void run(async () => setPlan(await request<Plan>("POST", path, { body })));
  };
  return (
    <Card title="New reassignment">
      <form class="stack" onSubmit={preview} aria-busy={busy}>
        <div class="fields">
          <Select
            label="Goal"
            hint={HINTS[mode]}
            value={mode}
            onChange={(next) => setQuery({ mode: next })}
            options={[
              ["rebalance", "Rebalance"],
              ["factor", "Change the replication factor"],
              ["spread", "Move to chosen nodes"],
              ["exact", "Set the replica list"],
            ]}
          />
          <TopicsField value={topics} isOptional={isRebalance} />
          {mode === "factor" && (
            <TextField
              required
              type="number"
              label="Replication factor"
              min={1}
              value={factor}
              onChange={(next) => setQuery({ factor: next })}
            />
          )}
        </div>
        {hasNodes && <NodesField chosen={nodes} />}
        <ErrorNotice error={error} />
        <div class="row">
          <Button submit kind="primary">
            Preview plan
          </Button>
        </div>
      </form>
      {plan && <Preview plan={plan} onStart={onStart} onClose={() => setPlan(undefined)} />}
    </Card>
  );
}
