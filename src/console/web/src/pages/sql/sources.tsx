/** The streams and tables, with their columns. */

import type { VNode } from "preact";
import { Button, Card } from "../../kit";
import { href } from "../../lib/router";
import type { SqlColumn } from "./run";

export interface Source {
  name: string;
  kind: "STREAM" | "TABLE";
  topic: string;
  format: string;
  columns: SqlColumn[];
}

interface SourcesProps {
  sources: Source[];
  /** Adds a statement to the editor. */
  onInsert: (statement: string) => void;
}

export function Sources({ sources, onInsert }: SourcesProps): VNode {
  const query = ({ name }: Source): string =>
    `SELECT * FROM \`${name.replaceAll("`", "``")}\` EMIT CHANGES;`;
  return (
    <Card title="Streams and tables">
      <div class="sql-sources">
        {sources.length === 0 && (
          <p class="muted">There are none. A SELECT without EMIT can also read any topic.</p>
        )}
        {sources.map((source) => (
          <details key={source.name}>
            <summary>
              {source.name} <span class="muted">{source.kind.toLowerCase()}</span>
            </summary>
            <p class="muted">
              {source.format} in{" "}
              <a href={href(`/topics/${encodeURIComponent(source.topic)}`)}>{source.topic}</a>
            </p>
            <ul aria-label={`Columns of ${source.name}`}>
              {source.columns.map(({ name, type }) => (
                <li key={name}>
                  {name} <span class="muted">{type}</span>
                </li>
              ))}
            </ul>
            <Button small onClick={() => onInsert(query(source))}>
              Add a query
            </Button>
          </details>
        ))}
      </div>
    </Card>
  );
}
