/** The dialog that creates a topic. */

import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { Button, FormDialog, Select, TextField, toast } from "../../kit";
import { request, useApi } from "../../lib/api";
import { href, navigate } from "../../lib/router";
import { type ConfigKey } from "../configs/model";
import { topicPath } from "./model";

const DEFAULT = "Broker default";

type Setting = [key: string, value: string];

interface SettingsProps {
  settings: Setting[];
  onChange: (settings: Setting[]) => void;
}

function Settings({ settings, onChange }: SettingsProps): VNode {
  const keys = useApi<{ keys: ConfigKey[] }>("/topic-config-keys").data?.keys ?? [];
  const replace = (index: number, setting: Setting): void =>
    onChange(settings.map((it, at) => (at === index ? setting : it)));
  return (
    <>
      {settings.map(([key, value], index) => {
        const known = keys.find((it) => it.name === key.trim());
        return (
          <div class="config-row" key={index}>
            <TextField
              label={`Config ${index + 1}`}
              required
              value={key}
              suggestions={keys.map((it) => it.name)}
              onChange={(next) => replace(index, [next, value])}
            />
            <TextField
              label={`Value ${index + 1}`}
              value={value}
              placeholder={known?.default ?? undefined}
              suggestions={known?.choices ?? []}
              onChange={(next) => replace(index, [key, next])}
            />
            <Button
              kind="quiet"
              icon="close"
              label={`Remove config ${index + 1}`}
              onClick={() => onChange(settings.filter((_, at) => at !== index))}
            />
            {known && <p class="config-explanation">{known.explanation}</p>}
          </div>
        );
      })}
      <div>
        <Button small icon="plus" onClick={() => onChange([...settings, ["", ""]])}>
          Add config
        </Button>
      </div>
    </>
  );
}

function toConfigs(settings: Setting[]): Record<string, string> {
  const trimmed = settings.map(([key, value]): Setting => [key.trim(), value.trim()]);
  const repeated = trimmed.find(([key], index) => trimmed.findIndex(([it]) => it === key) < index);
  if (repeated) throw new Error(`${repeated[0]} is set twice. Remove one of the values.`);
  return Object.fromEntries(trimmed);
}

export function CreateDialog({ onClose }: { onClose: () => void }): VNode {
  const [name, setName] = useState("");
  const [partitions, setPartitions] = useState("");
  const [replicas, setReplicas] = useState("");
  const [policy, setPolicy] = useState("");
  const [retention, setRetention] = useState("");
  const [settings, setSettings] = useState<Setting[]>([]);
  const create = async (): Promise<void> => {
    const common: Setting[] = [
      ["cleanup.policy", policy],
      ["retention.ms", retention],
    ];
    const body = {
      name: name.trim(),
      partitions: partitions ? Number(partitions) : undefined,
      replication_factor: replicas ? Number(replicas) : undefined,
      configs: toConfigs([...common.filter(([, value]) => value.trim()), ...settings]),
    };
    await request("POST", "/topics", { body });
    toast(`Created topic ${body.name}.`);
    navigate(href(topicPath(body.name)));
  };
  return (
    <FormDialog title="Create topic" action="Create" onSubmit={create} onClose={onClose}>
      <TextField
        label="Name"
        required
        value={name}
        onChange={setName}
        hint="Letters, digits, dots, underscores and hyphens. A topic cannot be renamed."
      />
      <div class="fields">
        <TextField
          label="Partitions"
          type="number"
          min={1}
          max={2 ** 31 - 1}
          placeholder={DEFAULT}
          value={partitions}
          onChange={setPartitions}
        />
        <TextField
          label="Replication factor"
          type="number"
          min={1}
          max={2 ** 15 - 1}
          placeholder={DEFAULT}
          value={replicas}
          onChange={setReplicas}
        />
      </div>
      <div class="fields">
        <Select
          label="Cleanup policy"
          value={policy}
          onChange={setPolicy}
          options={[["", DEFAULT], "delete", "compact", "compact,delete"]}
        />
        <TextField
          label="Retention"
          placeholder={DEFAULT}
          hint="Such as 12h or 7d; -1 is unlimited."
          value={retention}
          onChange={setRetention}
        />
      </div>
      <Settings settings={settings} onChange={setSettings} />
    </FormDialog>
  );
}
