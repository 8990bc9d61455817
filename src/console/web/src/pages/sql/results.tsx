/** The results of a run. Every value is shown as text. */

import type { VNode } from "preact";
import { Badge, Card, Code, type Column, Empty, Notice, Table, type Tone } from "../../kit";
import { count, plural, sentence } from "../../lib/format";
import type { Row, Rows, Run } from "./run";

/** The characters that an excerpt shows on each side of an error. */
const CONTEXT_CHARS = 60;

const STATES: Record<Run["state"], [string, Tone]> = {
  running: ["Running", "info"],
  done: ["Finished", "ok"],
  truncated: ["Truncated", "warning"],
  stopped: ["Stopped", "neutral"],
  failed: ["Failed", "error"],
  unconfirmed: ["Not run", "neutral"],
};

function RowTable({ block, isRunning }: { block: Rows; isRunning: boolean }): VNode {
  const { rows, received, is_live } = block;
  const columns = block.columns.map(({ name, type }, index): Column<Row> => {
    const numeric = /^(INT|BIGINT|DOUBLE|DECIMAL)/.test(type);
    const cell = (row: Row) =>
      row.values[index] ?? <i class="muted">{row.is_deleted ? "deleted" : "NULL"}</i>;
    return { header: name, numeric, cell };
  });
  const kept = `, of which the ${is_live ? "latest" : "first"} ${count(rows.length)} are shown`;
  return (
    <div class="sql-rows">
      <Table
        label="Results"
        columns={columns}
        rows={is_live ? [...rows].reverse() : rows}
        rowKey={(row) => row.number}
        empty={<Empty title={isRunning ? "Waiting for rows" : "No rows"} />}
      />
      {received > 0 && (
        <p class="muted">
          {plural(received, "row")}
          {received > rows.length && kept}
          {is_live && ", newest first"}
        </p>
      )}
    </div>
  );
}

function Excerpt({ text, index }: { text: string; index: number }): VNode {
  const before = text.slice(0, index).split("\n").at(-1) ?? "";
  const [, token = "", after = ""] = /^(\w+|.?)(.*)/u.exec(text.slice(index)) ?? [];
  return (
    <Code label="Place of the error">
      {before.slice(-CONTEXT_CHARS)}
      <mark>{token || " "}</mark>
      {after.slice(0, CONTEXT_CHARS)}
    </Code>
  );
}

function Failure({ text, error }: { text: string; error: NonNullable<Run["error"]> }): VNode {
  const lines = text.slice(0, error.index).split("\n");
  const place = `Line ${lines.length}, column ${[...(lines.at(-1) ?? "")].length + 1}:`;
  return (
    <div class="sql-text stack">
      <Notice tone="error" title={error.index === undefined ? undefined : place}>
        {sentence(error.message)}
      </Notice>
      {error.index !== undefined && <Excerpt text={text} index={error.index} />}
    </div>
  );
}

export function Results({ run }: { run: Run }): VNode {
  const [label, tone] = STATES[run.state];
  const state = (
    <span role="status">
      <Badge tone={tone}>{label}</Badge>
    </span>
  );
  return (
    <Card title="Results" actions={state} flush>
      {run.error && <Failure text={run.submission.sql} error={run.error} />}
      {run.blocks.map((block, index) =>
        block.type === "text" ? (
          <pre key={index} class="sql-text">
            {block.text}
          </pre>
        ) : (
          <RowTable key={index} block={block} isRunning={run.state === "running"} />
        ),
      )}
      {run.state === "done" && run.blocks.length === 0 && (
        <p class="sql-text">The statements succeeded.</p>
      )}
      {run.state === "truncated" && (
        <p class="sql-text">
          The result has more rows. Narrow the query, or run it with <code>ottla sql</code>.
        </p>
      )}
    </Card>
  );
}
