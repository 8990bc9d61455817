/** The Configuration tab of a topic. */

import type { ComponentChildren, VNode } from "preact";
import { useState } from "preact/hooks";
import {
  Badge,
  Button,
  Card,
  Checkbox,
  type Column,
  ConfirmDialog,
  Empty,
  Facts,
  FormDialog,
  Loaded,
  Notice,
  Search,
  Select,
  Table,
  TextField,
  toast,
} from "../../kit";
import { request, useApi } from "../../lib/api";
import { UNKNOWN } from "../../lib/format";
import { useParam } from "../../lib/router";
import { type ConfigKey, POLL_MS, type Topic, topicPath, unitHint, withUnit } from "./model";

interface Config extends ConfigKey {
  value: string | null;
  source: string;
  read_only: boolean;
}

const SOURCES: Record<string, string | undefined> = {
  topic: "Topic",
  broker: "Broker",
  "broker-default": "Cluster",
  file: "Node file",
  default: "Default",
};
const DELETES_RECORDS = ["retention.ms", "retention.bytes", "cleanup.policy"];

function isOverride(config: Config): boolean {
  return config.source === "topic";
}

function Value({ name, value }: { name: string; value: string | null }): VNode {
  if (!value) return <span class="muted">{value === null ? "Not set" : "Empty"}</span>;
  const readable = withUnit(name, value);
  return readable ? <span title={value}>{readable}</span> : <span>{value}</span>;
}

interface ChangeProps {
  topic: Topic;
  config: Config;
  onChange: () => void;
  onClose: () => void;
}

interface ChangeDialogProps {
  topic: Topic;
  configName: string;
  title: string;
  action: string;
  onSubmit: () => Promise<void>;
  onClose: () => void;
  children?: ComponentChildren;
}

/** Asks for the topic's name if the change can delete records. */
function ChangeDialog(props: ChangeDialogProps): VNode {
  const { topic, configName, onSubmit, children, ...dialog } = props;
  return DELETES_RECORDS.includes(configName) ? (
    <ConfirmDialog {...dialog} name={topic.name} onConfirm={onSubmit}>
      {children}
      <Notice tone="warning">
        The brokers permanently delete the records that the new value does not retain.
      </Notice>
    </ConfirmDialog>
  ) : (
    <FormDialog {...dialog} onSubmit={onSubmit}>
      {children}
    </FormDialog>
  );
}

function EditDialog({ topic, config, onChange, onClose }: ChangeProps): VNode {
  const { name, choices } = config;
  const [value, setValue] = useState(config.value ?? choices[0] ?? "");
  const save = async (): Promise<void> => {
    const body = { set: { [name]: value.trim() }, confirm: topic.name };
    await request("PUT", topicPath(topic.name, "/configs"), { body });
    toast(`Set ${name}.`);
    onChange();
  };
  const hint = [withUnit(name, value.trim()), unitHint(name)].filter(Boolean).join(". ");
  return (
    <ChangeDialog
      topic={topic}
      configName={name}
      title={`Edit ${name}`}
      action="Save"
      onSubmit={save}
      onClose={onClose}
    >
      <p>{config.explanation}</p>
      {choices.length > 0 ? (
        <Select label="Value" options={choices} value={value} onChange={setValue} />
      ) : (
        <TextField label="Value" hint={hint} value={value} onChange={setValue} />
      )}
      <Facts
        facts={[
          ["Type", config.type ?? UNKNOWN],
          ["Default", <Value name={name} value={config.default} />],
        ]}
      />
    </ChangeDialog>
  );
}

function ResetDialog({ topic, config, onChange, onClose }: ChangeProps): VNode {
  const { name } = config;
  const reset = async (): Promise<void> => {
    const body = { reset: [name], confirm: topic.name };
    await request("PUT", topicPath(topic.name, "/configs"), { body });
    toast(`Reset ${name}.`);
    onChange();
  };
  return (
    <ChangeDialog
      topic={topic}
      configName={name}
      title={`Reset ${name}`}
      action="Reset"
      onSubmit={reset}
      onClose={onClose}
    >
      <p>The topic will use the brokers' setting or, if they have none, the default.</p>
      <Facts
        facts={[
          ["Current", <Value name={name} value={config.value} />],
          ["Default", <Value name={name} value={config.default} />],
        ]}
      />
    </ChangeDialog>
  );
}

interface Editing {
  config: Config;
  isReset: boolean;
}

function columns(edit: (editing: Editing) => void): Column<Config>[] {
  return [
    {
      header: "Key",
      wrap: true,
      cell: (config) => (
        <>
          <code>{config.name}</code>
          <p class="config-explanation">{config.explanation}</p>
        </>
      ),
    },
    { header: "Value", wrap: true, cell: ({ name, value }) => <Value name={name} value={value} /> },
    {
      header: "Source",
      secondary: true,
      cell: (config) => (
        <Badge tone={isOverride(config) ? "info" : undefined}>
          {SOURCES[config.source] ?? config.source}
        </Badge>
      ),
    },
    {
      header: "Default",
      secondary: true,
      wrap: true,
      cell: (config) => <Value name={config.name} value={config.default} />,
    },
    { header: "Type", secondary: true, cell: (config) => config.type ?? UNKNOWN },
    {
      header: "Actions",
      actions: true,
      cell: (config) => (
        <div class="config-actions">
          {isOverride(config) && (
            <Button
              small
              label={`Reset ${config.name}`}
              onClick={() => edit({ config, isReset: true })}
            >
              Reset
            </Button>
          )}
          <Button
            small
            label={`Edit ${config.name}`}
            disabled={config.read_only}
            onClick={() => edit({ config, isReset: false })}
          >
            Edit
          </Button>
        </div>
      ),
    },
  ];
}

export function Configuration({ topic, onChange }: { topic: Topic; onChange: () => void }): VNode {
  const [search, setSearch] = useParam("search");
  const [overrides, setOverrides] = useParam("overrides", "false");
  const [editing, setEditing] = useState<Editing>();
  const path = topicPath(topic.name, "/configs");
  const list = useApi<{ configs: Config[] }>(path, { pollMs: POLL_MS });
  const needle = search.trim().toLowerCase();
  const shown = (configs: Config[]): Config[] =>
    configs
      .filter((it) => overrides !== "true" || isOverride(it))
      .filter((it) => `${it.name} ${it.explanation}`.toLowerCase().includes(needle))
      .sort((a, b) => Number(isOverride(b)) - Number(isOverride(a)));
  const changed = (): void => {
    list.reload();
    onChange();
  };
  const Change = editing?.isReset ? ResetDialog : EditDialog;
  return (
    <>
      <div class="toolbar">
        <Search label="Search configs" value={search} onChange={setSearch} />
        <Checkbox
          label="Only set on this topic"
          checked={overrides === "true"}
          onChange={(checked) => setOverrides(String(checked))}
        />
      </div>
      <Loaded resource={list}>
        {({ configs }) => (
          <Card flush>
            <Table
              label="Configs"
              columns={columns(setEditing)}
              rows={shown(configs)}
              rowKey={(config) => config.name}
              empty={<Empty title="No config matches">Change the search or the filter.</Empty>}
            />
          </Card>
        )}
      </Loaded>
      {editing && (
        <Change
          topic={topic}
          config={editing.config}
          onChange={changed}
          onClose={() => setEditing(undefined)}
        />
      )}
    </>
  );
}
