/** The dialog that produces a copy of a stored record. The node copies the bytes. */

import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { Checkbox, FormDialog, Notice, TextField, toast } from "../../kit";
import { request } from "../../lib/api";
import { time } from "../../lib/format";
import { recordsPath, type TopicRecord } from "./model";

interface ResendProps {
  topic: string;
  record: TopicRecord;
  /** Called if the copy is in the same topic. */
  onProduced: () => void;
  onClose: () => void;
}

export function ResendDialog({ topic, record, onProduced, onClose }: ResendProps): VNode {
  const [typed, setTyped] = useState(topic);
  const [chosen, setChosen] = useState<string>();
  const [keepsTimestamp, setKeepsTimestamp] = useState(false);
  const target = typed.trim();
  const partition = chosen ?? (target === topic ? String(record.partition) : "");
  const submit = async (): Promise<void> => {
    const body = {
      partition: record.partition,
      offset: record.offset,
      to_topic: target,
      to_partition: partition === "" ? null : Number(partition),
      keep_timestamp: keepsTimestamp,
    };
    const path = `${recordsPath(topic)}/resend`;
    const copy = await request<{ partition: number; offset: number }>("POST", path, { body });
    toast(`Produced to ${target}, partition ${copy.partition}, at offset ${copy.offset}.`);
    if (target === topic) onProduced();
  };
  return (
    <FormDialog title="Send the record again" action="Send" onSubmit={submit} onClose={onClose}>
      <p>
        The copy of offset {record.offset} in partition {record.partition} has exactly the same key,
        value and headers. Consumers receive it as a new record.
      </p>
      <TextField label="Topic" required value={typed} onChange={setTyped} />
      <TextField
        label="Partition"
        type="number"
        min={0}
        max={2 ** 31 - 1}
        placeholder="Automatic"
        hint={`If it is empty, the partition is chosen ${record.key ? "by the key's hash" : "at random"}.`}
        value={partition}
        onChange={setChosen}
      />
      <Checkbox
        label={`Keep the timestamp (${time(record.timestamp_ms, true)})`}
        checked={keepsTimestamp}
        onChange={setKeepsTimestamp}
      />
      {!record.value && (
        <Notice tone="warning" title="This record is a tombstone.">
          On a compacted topic, the copy deletes its key's records, including newer ones.
        </Notice>
      )}
    </FormDialog>
  );
}
