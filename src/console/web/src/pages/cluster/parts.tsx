/** Small components that several cluster pages use. */

import type { VNode } from "preact";
import { Badge, type Column, Empty, Meter, PagedTable, Tabs } from "../../kit";
import { bytes, count, duration, UNKNOWN } from "../../lib/format";
import { href } from "../../lib/router";
import { type ClusterNode, condition, isLagging, type Lag } from "./model";

const ROLES = { controller: "Controller", voter: "Voter", learner: "Learner" };

const TABS = {
  nodes: ["Nodes", "/cluster"],
  reassignments: ["Reassignments", "/cluster/reassignments"],
  elections: ["Elections", "/cluster/elections"],
  connections: ["Connections", "/cluster/connections"],
  configuration: ["Configuration", "/cluster/configuration"],
} as const;

export function ClusterTabs({ current }: { current: keyof typeof TABS }): VNode {
  const tabs = Object.entries(TABS).map(([id, [label, path]]) => ({
    label,
    href: href(path),
    current: id === current,
  }));
  return <Tabs label="Cluster" tabs={tabs} />;
}

export function NodeLink({ id }: { id: number }): VNode {
  return <a href={href(`/cluster/nodes/${id}`)}>Node {id}</a>;
}

export function StateBadge({ node }: { node: ClusterNode }): VNode {
  const { label, tone } = condition(node);
  return <Badge tone={tone}>{label}</Badge>;
}

export function RoleBadge({ node: { role } }: { node: ClusterNode }): VNode | null {
  return role && <Badge tone={role === "controller" ? "info" : undefined}>{ROLES[role]}</Badge>;
}

export function DiskMeter({ label, share }: { label: string; share: number | undefined }): VNode {
  if (share === undefined) return <>{UNKNOWN}</>;
  const tone = share >= 0.95 ? "error" : share >= 0.85 ? "warning" : undefined;
  return (
    <div class="cluster-meter">
      <Meter label={label} share={share} tone={tone} />
      <span>{Math.round(share * 100)}%</span>
    </div>
  );
}

const LAG_COLUMNS: Column<Lag>[] = [
  { header: "Leader", cell: (it) => <NodeLink id={it.leader} /> },
  { header: "Follower", cell: (it) => <NodeLink id={it.follower} /> },
  { header: "Records", numeric: true, cell: (it) => count(it.lag_records) },
  { header: "Bytes", numeric: true, secondary: true, cell: (it) => bytes(it.lag_bytes) },
  {
    header: "Time",
    numeric: true,
    cell: (it) =>
      isLagging(it) ? <Badge tone="warning">{duration(it.lag_ms)}</Badge> : duration(it.lag_ms),
  },
];

/** Lagging followers come first. The others keep their order, so that rows do not jump. */
export function LagTable({ lags }: { lags: Lag[] }): VNode {
  if (lags.length === 0) {
    return (
      <Empty title="No replication reported">
        Lag appears when a responding node leads a partition that has followers.
      </Empty>
    );
  }
  const weight = (lag: Lag): number => (isLagging(lag) ? lag.lag_ms : 0);
  return (
    <PagedTable
      label="Replication lag"
      columns={LAG_COLUMNS}
      rows={[...lags].sort((a, b) => weight(b) - weight(a))}
      rowKey={(it) => `${it.leader}-${it.follower}`}
      limit={20}
    />
  );
}
