/** The picture of the cluster: nodes in their racks, and the replication between them. */

import type { VNode } from "preact";
import { bytes, count, duration, plural } from "../../lib/format";
import { byRack, type ClusterNode, condition, diskShare, isLagging, type Lag } from "./model";
import { DiskMeter, NodeLink, RoleBadge, StateBadge } from "./parts";

const RING_RADIUS = 118;
/** More labels on the arrows would overlap. The table lists them all. */
const LABELS_MAX = 6;

function Tile({ node }: { node: ClusterNode }): VNode {
  return (
    <li class="cluster-node" data-state={condition(node).tone}>
      <div class="row">
        <strong>
          <NodeLink id={node.id} />
        </strong>
        <span class="spacer" />
        <StateBadge node={node} />
      </div>
      <span class="muted truncate">{node.address}</span>
      <RoleBadge node={node} />
      <dl>
        {[
          ["Replicas", count(node.replicas)],
          ["Leaders", count(node.leaders)],
          ["Size", bytes(node.size_bytes)],
          ["Metadata lag", count(node.metadata_lag_entries)],
        ].map(([name, value]) => (
          <div key={name}>
            <dt>{name}</dt>
            <dd>{value}</dd>
          </div>
        ))}
        <div class="cluster-disk">
          <dt>Disk</dt>
          <dd>
            <DiskMeter label={`Disk use of node ${node.id}`} share={diskShare(node)} />
          </dd>
        </div>
      </dl>
    </li>
  );
}

export function Racks({ nodes }: { nodes: ClusterNode[] }): VNode {
  return (
    <div class="cluster-racks">
      {byRack(nodes).map(([rack, members]) => (
        <div key={rack} class="cluster-rack">
          <h3>
            {rack ? `Rack ${rack}` : "No rack"}{" "}
            <span class="muted">· {plural(members.length, "node")}</span>
          </h3>
          <ul>
            {members.map((node) => (
              <Tile key={node.id} node={node} />
            ))}
          </ul>
        </div>
      ))}
    </div>
  );
}

interface Point {
  x: number;
  y: number;
}

interface ArrowProps {
  lag: Lag;
  from: Point;
  to: Point;
  /** The radius of a node. */
  radius: number;
  hasLabel: boolean;
}

/** Drawn along the x axis and rotated into place, beside the arrow in the other direction. */
function Arrow({ lag, from, to, radius, hasLabel }: ArrowProps): VNode {
  const [dx, dy] = [to.x - from.x, to.y - from.y];
  const end = Math.hypot(dx, dy) - radius - 5;
  const degrees = (Math.atan2(dy, dx) * 180) / Math.PI;
  return (
    <g class={isLagging(lag) ? "cluster-arrow lagging" : "cluster-arrow"}>
      <title>{`Node ${lag.leader} to node ${lag.follower}: ${plural(lag.lag_records, "record")}, ${duration(lag.lag_ms)}`}</title>
      <path
        transform={`translate(${from.x} ${from.y}) rotate(${degrees}) translate(0 ${radius / 5})`}
        d={`M${radius} 0H${end}m-5 -3l5 3l-5 3`}
      />
      {hasLabel && (
        <text x={from.x + dx * 0.62} y={from.y + dy * 0.62}>
          {duration(lag.lag_ms)}
        </text>
      )}
    </g>
  );
}

/** The nodes on a circle, rack by rack, with an arrow from each leader to its followers. */
export function Ring({ nodes, lags }: { nodes: ClusterNode[]; lags: Lag[] }): VNode {
  const ordered = byRack(nodes).flatMap(([, members]) => members);
  const radius = Math.min(22, (RING_RADIUS * 2.6) / ordered.length);
  const distance = ordered.length > 1 ? RING_RADIUS : 0;
  const points = new Map<number, Point>();
  for (const [index, node] of ordered.entries()) {
    const angle = (2 * Math.PI * index) / ordered.length;
    points.set(node.id, { x: distance * Math.sin(angle), y: -distance * Math.cos(angle) });
  }
  const bottom = Math.max(0, ...[...points.values()].map((it) => it.y));
  const sorted = [...lags].sort((a, b) => a.lag_ms - b.lag_ms);
  const lagging = sorted.filter(isLagging);
  const labelled = lagging.slice(-LABELS_MAX);
  let summary = "All followers are within 1 s of their leaders.";
  if (nodes.some((node) => condition(node).tone === "error")) {
    summary = "Replication to and from nodes that are down has stopped.";
  }
  if (lags.length === 0) summary = "No node reports replication.";
  const worst = lagging.at(-1);
  if (worst) {
    summary = `Node ${worst.follower} lags most: ${duration(worst.lag_ms)} behind node ${worst.leader}.`;
  }
  return (
    <figure class="cluster-ring">
      <svg
        viewBox={`-150 ${-distance - 30} 300 ${distance + bottom + 60}`}
        role="img"
        aria-label="Replication between the nodes. The table view has the same data."
        data-dense={ordered.length > 8}
      >
        {sorted.map((lag) => {
          const [from, to] = [points.get(lag.leader), points.get(lag.follower)];
          const [key, hasLabel] = [`${lag.leader}-${lag.follower}`, labelled.includes(lag)];
          return from && to && <Arrow key={key} {...{ lag, from, to, radius, hasLabel }} />;
        })}
        {ordered.map((node) => (
          <g
            key={node.id}
            class="cluster-dot"
            data-tone={condition(node).tone}
            data-role={node.role ?? "unknown"}
            transform={`translate(${points.get(node.id)?.x} ${points.get(node.id)?.y})`}
          >
            {node.role === "controller" && <circle class="halo" r={radius * 1.18} />}
            <circle r={radius} />
            <text>{node.id}</text>
          </g>
        ))}
      </svg>
      <figcaption>
        <p>{summary}</p>
        <p class="muted">
          Arrows point from leaders to followers. The controller has a double ring, and learners a
          dashed one.
        </p>
      </figcaption>
    </figure>
  );
}
