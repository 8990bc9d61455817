/** The SQL page. The URL holds the editor's text, which runs only when the user starts it. */

import type { VNode } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { Button, Card, Checkbox, Code, ConfirmDialog, Loaded, Page, TextArea } from "../../kit";
import { useApi } from "../../lib/api";
import { type Route, setQuery, useParam } from "../../lib/router";
import { Queries, type Query } from "./queries";
import { Results } from "./results";
import { useRun } from "./run";
import { type Source, Sources } from "./sources";
import "./sql.css";

const QUERIES_POLL_MS = 3_000;
const SOURCES_POLL_MS = 15_000;
const URL_DELAY_MS = 400;
/** A longer text stays out of the URL, because servers and proxies limit its length. */
const URL_CHARS = 6_000;

function Setup(): VNode {
  return (
    <Card title="No SQL server is configured">
      <div class="stack">
        <p>
          SQL queries topics once or continuously. It runs in servers, which are separate processes.
          For a development cluster with a server, run:
        </p>
        <Code label="Command for a development cluster">ottla dev --sql</Code>
        <p>For this cluster, start a server:</p>
        <Code label="Command for a server">ottla-sql --set bootstrap.servers=HOST:PORT</Code>
        <p>Then add its URL to this node's file, and restart the node.</p>
        <Code label="Node setting">"ottla.console.sql.urls" = "http://127.0.0.1:8088"</Code>
      </div>
    </Card>
  );
}

/** The editor's text. It follows the URL, and the URL follows it when typing pauses. */
function useDraft(): [string, (text: string) => void] {
  const [inUrl] = useParam("sql");
  const [draft, setDraft] = useState(inUrl);
  const saved = useRef(inUrl);
  useEffect(() => {
    if (inUrl !== saved.current) setDraft((saved.current = inUrl));
  }, [inUrl]);
  useEffect(() => {
    const fits = new URLSearchParams({ draft }).toString().length <= URL_CHARS;
    const save = (): void => setQuery({ sql: (saved.current = fits ? draft : "") });
    const timer = setTimeout(save, URL_DELAY_MS);
    return () => clearTimeout(timer);
  }, [draft]);
  return [draft, setDraft];
}

function Workspace({ sources, reload }: { sources: Source[]; reload: () => void }): VNode {
  const queries = useApi<{ queries: Query[] }>("/sql/queries", { pollMs: QUERIES_POLL_MS });
  const [draft, setDraft] = useDraft();
  const [from, setFrom] = useParam("from", "earliest");
  const editor = useRef<HTMLDivElement>(null);
  const area = () => editor.current?.querySelector("textarea");
  const { run, start, stop, clear } = useRun(() => [reload, queries.reload].forEach((it) => it()));

  const submit = (): void => {
    const { value = "", selectionStart = 0, selectionEnd = 0 } = area() ?? {};
    // Blanks replace the text before a selection, so that an error's position is the editor's.
    const blanks = value.slice(0, selectionStart).replace(/[^\n]/g, " ");
    const selected = value.slice(selectionStart, selectionEnd);
    const sql = selected.trim() ? blanks + selected : value;
    if (sql.trim()) start({ sql, from_beginning: from === "earliest" });
  };
  const onKeyDown = (event: KeyboardEvent): void => {
    if (event.key !== "Enter" || !(event.ctrlKey || event.metaKey)) return;
    event.preventDefault();
    if (!event.repeat) submit();
  };
  // Only the cursor moves. A selection would limit the next run to itself.
  useEffect(() => {
    const [element, index] = [area(), run?.error?.index];
    if (index === undefined || !element || element.value !== run?.submission.sql) return;
    element.focus();
    element.setSelectionRange(index, index);
  }, [run?.error]);
  const insert = (statement: string): void => {
    const kept = draft.trimEnd();
    const text = kept ? `${kept}\n${statement}` : statement;
    const element = area();
    setDraft(text);
    if (!element) return;
    element.value = text;
    element.focus();
    element.setSelectionRange(text.length - statement.length, text.length);
  };

  return (
    <>
      <div class="sql-workspace">
        <div class="stack">
          <Card>
            <div class="stack" ref={editor} onKeyDown={onKeyDown}>
              <TextArea
                label="Statements"
                rows={9}
                placeholder="SHOW TOPICS;"
                hint="Ctrl+Enter runs the selection, or else everything."
                value={draft}
                onChange={setDraft}
              />
              <div class="row">
                <Button kind="primary" icon="play" disabled={!draft.trim()} onClick={submit}>
                  Run
                </Button>
                <Button disabled={run?.state !== "running"} onClick={stop}>
                  Stop
                </Button>
                <Checkbox
                  label="Read streams from the beginning"
                  checked={from === "earliest"}
                  onChange={(checked) => setFrom(checked ? "earliest" : "latest")}
                />
              </div>
            </div>
          </Card>
          {run && <Results run={run} />}
        </div>
        <Sources sources={sources} onInsert={insert} />
      </div>
      <Queries resource={queries} />
      {run?.confirm !== undefined && (
        <ConfirmDialog
          title="Drop or terminate"
          name={run.confirm}
          action="Run"
          onConfirm={async () => start({ ...run.submission, confirm: run.confirm })}
          onClose={clear}
        >
          <p>These statements cannot be undone. DELETE TOPIC also deletes the records.</p>
          <Code label="Statements to run">{run.submission.sql.trim()}</Code>
        </ConfirmDialog>
      )}
    </>
  );
}

function SqlPage(): VNode {
  const list = useApi<{ is_configured: boolean; sources: Source[] }>("/sql/sources", {
    pollMs: SOURCES_POLL_MS,
  });
  return (
    <Page title="SQL">
      <Loaded resource={list}>
        {(it) =>
          it.is_configured ? <Workspace sources={it.sources} reload={list.reload} /> : <Setup />
        }
      </Loaded>
    </Page>
  );
}

export const routes: Route[] = [{ path: "/sql", page: SqlPage }];
