/** The client connections of all brokers. The brokers filter and sort them. */

import type { VNode } from "preact";
import {
  Card,
  type Choice,
  type Column,
  Empty,
  Loaded,
  Notice,
  Page,
  Search,
  Select,
  Table,
} from "../../kit";
import { useApi } from "../../lib/api";
import type { ClientConnection, ClientConnectionList } from "../../lib/api-types";
import { bytes, count, duration, plural, sentence, UNKNOWN } from "../../lib/format";
import { useParam } from "../../lib/router";
import { ClusterTabs, NodeLink } from "./parts";

const POLL_MS = 10_000;
const LIMITS: Choice[] = [
  ["100", "First 100"],
  ["1000", "First 1,000"],
];

const COLUMNS: Column<ClientConnection>[] = [
  { header: "Client ID", sortKey: "client_id", wrap: true, cell: (it) => it.client_id || UNKNOWN },
  {
    header: "User",
    sortKey: "user",
    wrap: true,
    cell: (it) => it.user?.replace(/^User:/, "") ?? <span class="muted">Not logged in</span>,
  },
  {
    header: "Software",
    sortKey: "software",
    wrap: true,
    secondary: true,
    cell: (it) => (
      <>
        {it.software_name}
        <div class="muted">{it.software_version}</div>
      </>
    ),
  },
  { header: "Address", sortKey: "address", cell: (it) => it.address },
  {
    header: "Node",
    sortKey: "node",
    cell: (it) => (
      <>
        <NodeLink id={it.node} />
        <div class="muted">{it.listener}</div>
      </>
    ),
  },
  {
    header: "Age",
    sortKey: "age",
    numeric: true,
    secondary: true,
    cell: (it) => duration(it.age_ms),
  },
  {
    header: "Idle",
    sortKey: "idle",
    numeric: true,
    secondary: true,
    cell: (it) => duration(it.idle_ms),
  },
  {
    header: "Requests",
    sortKey: "requests",
    numeric: true,
    secondary: true,
    cell: (it) => count(it.requests),
  },
  {
    header: "Received",
    sortKey: "received",
    numeric: true,
    cell: (it) => bytes(it.received_bytes),
  },
  { header: "Sent", sortKey: "sent", numeric: true, cell: (it) => bytes(it.sent_bytes) },
];

/** The API's parameters for the table's order. Its numeric keys descend unless they are reversed. */
function order(sort: string): { sort?: string; reverse?: string } {
  const column = COLUMNS.find((it) => it.sortKey === sort.replace(/^-/, ""));
  if (!column) return {};
  return {
    sort: column.sortKey,
    reverse: String(sort.startsWith("-") !== Boolean(column.numeric)),
  };
}

function summary({ connections, total }: ClientConnectionList): string {
  const shown = connections.length < total ? `${count(connections.length)} of ` : "";
  return shown + plural(total, "connection");
}

export function ConnectionsPage(): VNode {
  const [search, setSearch] = useParam("search");
  const [sort, setSort] = useParam("sort");
  const [limit, setLimit] = useParam("limit", "100");
  const list = useApi<ClientConnectionList>("/cluster/connections", {
    query: { search, limit, ...order(sort) },
    pollMs: POLL_MS,
  });
  const empty = search ? (
    <Empty title="No connections match">
      Search for a client ID, user, software, address or listener.
    </Empty>
  ) : (
    <Empty title="No client connections">A Kafka client appears here while it is connected.</Empty>
  );
  return (
    <Page title="Cluster">
      <ClusterTabs current="connections" />
      <div class="toolbar">
        <Search label="Search connections" value={search} onChange={setSearch} />
        <Select label="Rows" hideLabel value={limit} options={LIMITS} onChange={setLimit} />
        <span class="spacer" />
        {list.data && <span class="muted">{summary(list.data)}</span>}
      </div>
      <Loaded resource={list}>
        {({ connections, missing_nodes }) => (
          <>
            {missing_nodes.map(({ node, reason }) => (
              <Notice
                key={node}
                tone="warning"
                title={`The connections of node ${node} are missing.`}
              >
                {sentence(reason)}
              </Notice>
            ))}
            <Card flush>
              <Table
                label="Connections"
                columns={COLUMNS}
                rows={connections}
                rowKey={(it) => `${it.node} ${it.listener} ${it.address}`}
                empty={empty}
                sort={sort}
                onSort={setSort}
              />
            </Card>
          </>
        )}
      </Loaded>
    </Page>
  );
}
