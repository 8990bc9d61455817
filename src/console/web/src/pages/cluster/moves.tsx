/** Planned and running moves, and the throttle that limits them. */

import type { VNode } from "preact";
import { type Column, Meter, Notice, PagedTable, TextField } from "../../kit";
import { bytes, count, duration, plural, sentence, UNKNOWN } from "../../lib/format";
import { href } from "../../lib/router";
import type { Move, Plan, PlannedMove, RunningMove } from "./model";

const MIB = 1024 * 1024;

export function moveKey(move: Move): string {
  return `${move.topic}-${move.partition}`;
}

const MOVE_COLUMNS: Column<Move>[] = [
  {
    header: "Partition",
    wrap: true,
    cell: (it) => <a href={href(`/topics/${it.topic}`)}>{moveKey(it)}</a>,
  },
  { header: "From", cell: (it) => it.from.join(", ") },
  { header: "To", cell: (it) => it.to.join(", ") },
];

function Progress({ move }: { move: RunningMove }): VNode {
  const { copied_bytes: copied, total_bytes: total, blocker } = move;
  if (blocker) return <span class="cluster-blocker">{sentence(blocker)}</span>;
  if (copied === null || total === null) return <>{UNKNOWN}</>;
  return (
    <div class="cluster-meter">
      <Meter label={`Progress of ${moveKey(move)}`} share={copied / total} />
      <span>
        {bytes(copied)} of {bytes(total)}
      </span>
    </div>
  );
}

export const RUNNING_COLUMNS: Column<RunningMove>[] = [
  ...MOVE_COLUMNS,
  { header: "Progress", wrap: true, cell: (it) => <Progress move={it} /> },
];

const PLAN_COLUMNS: Column<PlannedMove>[] = [
  ...MOVE_COLUMNS,
  {
    header: "To copy",
    numeric: true,
    cell: (it) =>
      it.to.every((node) => it.from.includes(node)) ? "Nothing" : bytes(it.copy_bytes),
  },
];

export function Blockers({ blockers }: { blockers: string[] }): VNode | null {
  if (blockers.length === 0) return null;
  return (
    <Notice tone="error">
      {blockers.map((it) => (
        <p key={it}>{sentence(it)}</p>
      ))}
    </Notice>
  );
}

function copyBytes(plan: Plan): number {
  return plan.moves.reduce((sum, it) => sum + (it.copy_bytes ?? 0), 0);
}

export function PlanView({ plan }: { plan: Plan }): VNode {
  if (plan.blockers.length > 0) return <Blockers blockers={plan.blockers} />;
  if (plan.total === 0) return <p>No partition needs to move.</p>;
  const isPartial = plan.moves.length < plan.total;
  const isExact = !isPartial && plan.moves.every((it) => it.copy_bytes !== null);
  return (
    <>
      <p>
        <strong>{plural(plan.total, "partition")}</strong> to reassign, with{" "}
        {!isExact && "at least "}
        <strong>{bytes(copyBytes(plan))}</strong> to copy.
        {isPartial && ` The first ${count(plan.moves.length)} are listed.`}
      </p>
      <div>
        <PagedTable
          label="Planned moves"
          columns={PLAN_COLUMNS}
          rows={plan.moves}
          rowKey={moveKey}
          limit={10}
        />
      </div>
    </>
  );
}

/** Bytes per second, null for no throttle, or NaN if the text is invalid. */
function rate(text: string): number | null {
  if (text.trim() === "") return null;
  const value = Math.round(Number(text) * MIB);
  return Number.isSafeInteger(value) && value >= 1024 ? value : NaN;
}

/** The value for the API. Throws if the text is invalid. */
export function parseThrottle(text: string): number | null {
  const value = rate(text);
  if (!Number.isNaN(value)) return value;
  throw new Error("The throttle must be a number of at least 0.001, or empty for no limit.");
}

interface ThrottleFieldProps {
  plan: Plan;
  value: string;
  onChange: (value: string) => void;
}

export function ThrottleField({ plan, value, onChange }: ThrottleFieldProps): VNode {
  const [limit, total] = [rate(value), copyBytes(plan)];
  const estimate = limit && total ? `About ${duration((total / limit) * 1000)} at this rate. ` : "";
  return (
    <TextField
      label="Throttle per node (MiB/s)"
      placeholder="No limit"
      hint={`${estimate}It must exceed the produce rate. It is removed when the reassignments end.`}
      value={value}
      onChange={onChange}
    />
  );
}
