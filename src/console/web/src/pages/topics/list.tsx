/** The list of topics. */

import type { VNode } from "preact";
import { useState } from "preact/hooks";
import {
  Badge,
  Button,
  Card,
  Checkbox,
  type Column,
  Empty,
  Loaded,
  Page,
  PAGE_SIZE,
  Pager,
  Search,
  Table,
  useOffset,
} from "../../kit";
import { useApi } from "../../lib/api";
import { bytes, count, plural, UNKNOWN } from "../../lib/format";
import { href, useParam } from "../../lib/router";
import { CreateDialog } from "./create";
import { HealthBadge, POLL_MS, type Topic, topicPath } from "./model";

/** Sorting by size or records reads every partition's offsets and size. */
const FULL_SCAN_POLL_MS = 30_000;

const LEADING: Column<Topic>[] = [
  {
    header: "Topic",
    sortKey: "name",
    wrap: true,
    cell: (topic) => (
      <>
        <a href={href(topicPath(topic.name))}>{topic.name}</a>{" "}
        {topic.internal && <Badge>Internal</Badge>}{" "}
        {topic.remote && !topic.remote.is_copy && <Badge>Tiered</Badge>}
      </>
    ),
  },
  { header: "Health", sortKey: "health", cell: (topic) => <HealthBadge health={topic.health} /> },
  {
    header: "Partitions",
    sortKey: "partitions",
    numeric: true,
    secondary: true,
    cell: (topic) => count(topic.partitions),
  },
  {
    header: "Replication",
    sortKey: "replication_factor",
    numeric: true,
    secondary: true,
    cell: (topic) => topic.replication_factor,
  },
  {
    header: "Records",
    sortKey: "records",
    numeric: true,
    secondary: true,
    cell: (topic) => count(topic.records),
  },
];

const REMOTE: Column<Topic> = {
  header: "Remote size",
  sortKey: "remote_bytes",
  numeric: true,
  cell: ({ remote, size_bytes }) =>
    remote || size_bytes == null ? bytes(remote?.size_bytes) : "None",
};

function columns(hasRemote: boolean): Column<Topic>[] {
  return [
    ...LEADING,
    {
      header: hasRemote ? "Local size" : "Size",
      sortKey: "size_bytes",
      numeric: true,
      cell: (topic) => bytes(topic.size_bytes),
    },
    ...(hasRemote ? [REMOTE] : []),
    { header: "Cleanup", secondary: true, cell: (topic) => topic.cleanup_policy ?? UNKNOWN },
  ];
}

export function TopicsPage(): VNode {
  const [search, setSearch] = useParam("search");
  const [internal, setInternal] = useParam("internal", "false");
  const [sort, setSort] = useParam("sort", "name");
  const [offset, setOffset] = useOffset();
  const [creating, setCreating] = useState(false);
  const list = useApi<{ topics: Topic[]; total: number }>("/topics", {
    query: { search, internal: internal === "true", sort, offset, limit: PAGE_SIZE },
    pollMs: /_bytes|records/.test(sort) ? FULL_SCAN_POLL_MS : POLL_MS,
  });
  const empty =
    search || offset ? (
      <Empty title="No topic matches">Change the search, or show internal topics.</Empty>
    ) : (
      <Empty title="No topics yet">
        Create a topic to start producing records. Only the topics that you may describe are listed.
      </Empty>
    );
  const create = (
    <Button kind="primary" icon="plus" onClick={() => setCreating(true)}>
      Create topic
    </Button>
  );
  return (
    <Page title="Topics" actions={create}>
      <div class="toolbar">
        <Search label="Search topics" value={search} onChange={setSearch} />
        <Checkbox
          label="Show internal topics"
          checked={internal === "true"}
          onChange={(checked) => setInternal(String(checked))}
        />
        <span class="spacer" />
        {list.data && <span class="muted">{plural(list.data.total, "topic")}</span>}
      </div>
      <Loaded resource={list}>
        {({ topics, total }) => (
          <Card flush>
            <Table
              label="Topics"
              columns={columns(sort.endsWith("remote_bytes") || topics.some((it) => it.remote))}
              rows={topics}
              rowKey={(topic) => topic.name}
              empty={empty}
              sort={sort}
              onSort={setSort}
            />
            <Pager total={total} offset={offset} onChange={setOffset} />
          </Card>
        )}
      </Loaded>
      {creating && <CreateDialog onClose={() => setCreating(false)} />}
    </Page>
  );
}
