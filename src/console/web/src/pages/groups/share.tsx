/** What only the page of a share group has. */

import type { VNode } from "preact";
import { Badge, type Column, Notice, type Stat } from "../../kit";
import { count, plural, sentence, UNKNOWN } from "../../lib/format";
import { partitionName, TopicLink } from "./parts";
import type { Group, Progress, Share } from "./types";

/** A partial sum is a lower bound, and a partial sum of zero tells nothing. */
function total(
  label: string,
  sum: number | null,
  values: (number | null | undefined)[],
  detail: Stat["detail"],
): Stat {
  const unknown = values.filter((value) => value == null).length;
  if (unknown === 0) return { label, value: count(sum), detail };
  const value = sum ? `≥ ${count(sum)}` : UNKNOWN;
  return { label, value, detail: `unknown in ${plural(unknown, "partition")}` };
}

function deadLetterTopic({ dead_letters: letters }: Share): VNode {
  if (letters === null) return <>pending, topic unknown</>;
  return letters.topic === null ? (
    <>no dead-letter topic</>
  ) : (
    <>
      pending for <TopicLink topic={letters.topic} />
    </>
  );
}

export function shareStats({ lag, partitions }: Group, share: Share): Stat[] {
  const of = (label: string, key: "in_flight" | "redeliveries" | "pending_dead_letters") => {
    const values = partitions.map((row) => row.share?.[key]);
    return (detail?: string): Stat => total(label, share[key], values, detail);
  };
  const lags = partitions.map((row) => row.lag);
  const pending = of("Dead letters", "pending_dead_letters")();
  return [
    total("Backlog", lag, lags, "unfinished records"),
    of("In flight", "in_flight")("held by members"),
    of("Redeliveries", "redeliveries")("since the leaders loaded the group"),
    {
      ...pending,
      tone: share.is_stuck ? "error" : undefined,
      detail: (
        <>
          <div>{deadLetterTopic(share)}</div>
          {pending.detail}
        </>
      ),
    },
  ];
}

export function DeadLetterNotice({ group, share }: { group: Group; share: Share }): VNode | null {
  const problem = share.dead_letters?.problem;
  const [first, ...rest] = group.partitions.filter((row) => row.share?.is_stuck);
  if (!first) {
    if (!problem) return null;
    return (
      <Notice tone="warning" title="Dead letters cannot be written.">
        {sentence(problem)} Until then, rejected records stay pending, and delivery pauses if too
        many accumulate.
      </Notice>
    );
  }
  const others = rest.length > 0 ? ` and ${plural(rest.length, "other partition")}` : "";
  return (
    <Notice tone="error" title="Dead letters are stuck.">
      The records of {partitionName(first)}
      {others} stay pending, and delivery pauses if too many accumulate.{" "}
      {sentence(problem ?? "check the group's dead-letter topic; the leader's log has the cause")}
    </Notice>
  );
}

/** The columns after a partition's name. */
export const SHARE_COLUMNS: Column<Progress>[] = [
  { header: "Start offset", numeric: true, cell: (row) => count(row.committed_offset) },
  { header: "End", numeric: true, secondary: true, cell: (row) => count(row.end_offset) },
  { header: "Backlog", numeric: true, sortKey: "lag", cell: (row) => count(row.lag) },
  { header: "In flight", numeric: true, cell: (row) => count(row.share?.in_flight) },
  { header: "Redeliveries", numeric: true, cell: (row) => count(row.share?.redeliveries) },
  {
    header: "Pending dead letters",
    numeric: true,
    cell: ({ share }) => (
      <>
        {share?.is_stuck && <Badge tone="error">Stuck</Badge>} {count(share?.pending_dead_letters)}
      </>
    ),
  },
  { header: "Members", numeric: true, secondary: true, cell: (row) => count(row.share?.members) },
];
