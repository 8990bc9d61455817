/** The Partitions tab of a topic. */

import type { VNode } from "preact";
import {
  Badge,
  Card,
  Checkbox,
  type Column,
  Empty,
  Loaded,
  PAGE_SIZE,
  Pager,
  Table,
  useOffset,
} from "../../kit";
import { useApi } from "../../lib/api";
import type * as Api from "../../lib/api-types";
import { bytes, count, time } from "../../lib/format";
import { href, useParam } from "../../lib/router";
import { Damage } from "./damage";
import { HealthBadge, POLL_MS, topicPath } from "./model";

type Partition = Api.TopicPartitionState;

function Replica({ node, row }: { node: number; row: Partition }): VNode {
  if (row.offline_replicas.includes(node)) return <Badge tone="error">{node} offline</Badge>;
  if (!row.isr.includes(node)) return <Badge tone="warning">{node} out of sync</Badge>;
  return <Badge>{node}</Badge>;
}

const COLUMNS: Column<Partition>[] = [
  { header: "Partition", cell: (row) => row.partition },
  { header: "Health", secondary: true, cell: (row) => <HealthBadge health={row.health} /> },
  { header: "Leader", cell: (row) => row.leader ?? "None" },
  {
    header: "Replicas",
    cell: (row) => (
      <span class="replicas">
        {row.replicas.map((node) => (
          <Replica key={node} node={node} row={row} />
        ))}
      </span>
    ),
  },
  { header: "ISR", secondary: true, cell: (row) => row.isr.join(", ") || "None" },
  {
    header: "Start offset",
    numeric: true,
    secondary: true,
    cell: (row) => count(row.start_offset),
  },
  { header: "End offset", numeric: true, secondary: true, cell: (row) => count(row.end_offset) },
  { header: "Records", numeric: true, secondary: true, cell: (row) => count(row.records) },
];

const SIZE: Column<Partition> = {
  header: "Size",
  numeric: true,
  cell: (row) => bytes(row.size_bytes),
};

const REMOTE_COLUMNS: Column<Partition>[] = [
  { header: "Partition", cell: (row) => row.partition },
  {
    header: "Local start offset",
    numeric: true,
    secondary: true,
    cell: (row) => count(row.remote?.local_start_offset),
  },
  { ...SIZE, header: "Local size" },
  { header: "Remote size", numeric: true, cell: (row) => bytes(row.remote?.size_bytes) },
  { header: "Upload lag", numeric: true, cell: (row) => bytes(row.remote?.upload_lag_bytes) },
  {
    header: "Recovery point",
    numeric: true,
    secondary: true,
    cell: (row) => time(row.remote?.recovery_point_ms),
  },
];

export function Partitions({ topic, isInStore }: { topic: string; isInStore: boolean }): VNode {
  const [unhealthy, setUnhealthy] = useParam("unhealthy", "false");
  const [offset, setOffset] = useOffset();
  const list = useApi<{ partitions: Partition[]; total: number }>(topicPath(topic, "/partitions"), {
    query: { unhealthy: unhealthy === "true", offset, limit: PAGE_SIZE },
    pollMs: POLL_MS,
  });
  const empty = (
    <Empty title={offset ? "No partitions on this page" : "Every partition is healthy"} />
  );
  return (
    <>
      <Damage topic={topic} />
      <div class="toolbar">
        <Checkbox
          label="Only offline and under-replicated"
          checked={unhealthy === "true"}
          onChange={(checked) => setUnhealthy(String(checked))}
        />
        <span class="spacer" />
        <a class="button" href={href("/cluster/elections", { topic })}>
          Elect leaders
        </a>
      </div>
      <Loaded resource={list}>
        {({ partitions, total }) => (
          <>
            <Card flush>
              <Table
                label="Partitions"
                columns={isInStore ? COLUMNS : [...COLUMNS, SIZE]}
                rows={partitions}
                rowKey={(row) => row.partition}
                empty={empty}
              />
              <Pager total={total} offset={offset} onChange={setOffset} />
            </Card>
            {isInStore && partitions.length > 0 && (
              <Card flush title="Object store">
                <Table
                  label="Object store"
                  columns={REMOTE_COLUMNS}
                  rows={partitions}
                  rowKey={(row) => row.partition}
                  empty={empty}
                />
              </Card>
            )}
          </>
        )}
      </Loaded>
    </>
  );
}
