/** The running queries, with their lag and their controls. */

import type { VNode } from "preact";
import { useState } from "preact/hooks";
import {
  Badge,
  Button,
  Card,
  type Column,
  ConfirmDialog,
  Empty,
  ErrorNotice,
  Loaded,
  Table,
  toast,
  type Tone,
} from "../../kit";
import { request, type Resource, useAction } from "../../lib/api";
import { count, sentence } from "../../lib/format";
import { href } from "../../lib/router";

export interface Query {
  id: string;
  kind: "PERSISTENT" | "PUSH" | "AD_HOC";
  state: "RUNNING" | "PAUSED" | "ERROR";
  statement: string;
  group: string | null;
  lag: number | null;
  records: number;
  errors: number;
  error: string | null;
}

const KINDS: Record<Query["kind"], string> = {
  PERSISTENT: "Persistent",
  PUSH: "Push",
  AD_HOC: "Ad-hoc",
};

const STATES: Record<Query["state"], [string, Tone]> = {
  RUNNING: ["Running", "ok"],
  PAUSED: ["Paused", "neutral"],
  ERROR: ["Failed", "error"],
};

const path = (id: string): string => `/sql/queries/${encodeURIComponent(id)}`;

function Identity({ query }: { query: Query }): VNode {
  return (
    <>
      <details>
        <summary>{query.id}</summary>
        <pre class="sql-statement">{query.statement}</pre>
      </details>
      {query.error && <p class="sql-failure">{sentence(query.error)}</p>}
    </>
  );
}

export function Queries({ resource }: { resource: Resource<{ queries: Query[] }> }): VNode {
  const action = useAction();
  const [terminating, setTerminating] = useState<Query>();
  const toggle = ({ id, state }: Query): VNode => {
    const verb = state === "PAUSED" ? "Resume" : "Pause";
    const send = () => request("POST", `${path(id)}/${verb.toLowerCase()}`).then(resource.reload);
    return (
      <Button small label={`${verb} ${id}`} onClick={() => void action.run(send)}>
        {verb}
      </Button>
    );
  };
  const columns: Column<Query>[] = [
    { header: "Query", wrap: true, cell: (it) => <Identity query={it} /> },
    { header: "Type", secondary: true, cell: (it) => KINDS[it.kind] },
    {
      header: "State",
      cell: ({ state }) => <Badge tone={STATES[state][1]}>{STATES[state][0]}</Badge>,
    },
    {
      header: "Lag",
      numeric: true,
      cell: ({ group, lag }) =>
        group ? <a href={href("/groups/detail", { id: group })}>{count(lag)}</a> : count(lag),
    },
    { header: "Records", numeric: true, secondary: true, cell: (it) => count(it.records) },
    { header: "Errors", numeric: true, secondary: true, cell: (it) => count(it.errors) },
    {
      header: "Actions",
      actions: true,
      cell: (it) => (
        <>
          {it.kind === "PERSISTENT" && toggle(it)}{" "}
          <Button small label={`Terminate ${it.id}`} onClick={() => setTerminating(it)}>
            Terminate
          </Button>
        </>
      ),
    },
  ];
  const terminate = async (id: string): Promise<void> => {
    await request("DELETE", path(id), { query: { confirm: id } });
    toast(`Terminated ${id}.`);
    resource.reload();
  };
  return (
    <>
      <ErrorNotice error={action.error} />
      <Loaded resource={resource}>
        {({ queries }) => (
          <Card title="Running queries" flush>
            <Table
              label="Running queries"
              columns={columns}
              rows={queries}
              rowKey={(it) => it.id}
              empty={
                <Empty title="No query is running">
                  CREATE TABLE … AS SELECT starts one that keeps a topic up to date.
                </Empty>
              }
            />
          </Card>
        )}
      </Loaded>
      {terminating && (
        <ConfirmDialog
          title="Terminate the query"
          name={terminating.id}
          action="Terminate"
          onConfirm={() => terminate(terminating.id)}
          onClose={() => setTerminating(undefined)}
        >
          <p>
            {terminating.kind === "PERSISTENT"
              ? "The query stops permanently, and its state is deleted. Its output topic remains."
              : "The query stops, and its client receives no further rows."}
          </p>
        </ConfirmDialog>
      )}
    </>
  );
}
