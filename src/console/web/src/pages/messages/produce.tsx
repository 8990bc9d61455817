/** The dialog that produces one record. */

import type { VNode } from "preact";
import { useState } from "preact/hooks";
import {
  Button,
  type Choice,
  FormDialog,
  Select,
  TextArea,
  TextField,
  toast,
  Warnings,
} from "../../kit";
import { request } from "../../lib/api";
import { useSession } from "../../lib/session";
import { PartitionField } from "./controls";
import { recordsPath } from "./model";

interface Data {
  format: string;
  data: string;
  subject: string;
}

interface Header {
  name: string;
  value: string;
}

const ENCODINGS: Choice[] = [
  ["text", "Text"],
  ["json", "JSON"],
  ["hex", "Hex"],
  ["base64", "Base64"],
  ["int16", "Int16 (big-endian)"],
  ["int32", "Int32 (big-endian)"],
  ["int64", "Int64 (big-endian)"],
];

const SCHEMA_ENCODINGS: Choice[] = [
  ["plain", "JSON, encoded with a schema"],
  ["schema", "Avro's or Protobuf's standard JSON"],
];

function usesSchema(format: string): boolean {
  return format === "plain" || format === "schema";
}

function toBody({ format, data, subject }: Data): Partial<Data> | null {
  if (format === "null") return null;
  return { format, data, subject: usesSchema(format) ? subject : undefined };
}

interface DataFieldsProps {
  name: "Key" | "Value";
  value: Data;
  onChange: (value: Data) => void;
}

function DataFields({ name, value, onChange }: DataFieldsProps): VNode {
  const options: Choice[] = [...ENCODINGS];
  if (useSession().schemas) options.push(...SCHEMA_ENCODINGS);
  options.push(["null", name === "Key" ? "Null (no key)" : "Null (tombstone)"]);
  const isTombstone = name === "Value" && value.format === "null";
  return (
    <>
      <div class="fields">
        <Select
          label={`${name} encoding`}
          options={options}
          value={value.format}
          onChange={(format) => onChange({ ...value, format })}
          hint={isTombstone && "On a compacted topic, a tombstone deletes its key's records."}
        />
        {usesSchema(value.format) && (
          <TextField
            label={`${name} subject`}
            hint="Its latest version is used."
            required
            value={value.subject}
            onChange={(subject) => onChange({ ...value, subject })}
          />
        )}
      </div>
      {!isTombstone && (
        <TextArea
          label={name}
          rows={name === "Key" ? 1 : 7}
          placeholder={value.format === "null" ? "null" : undefined}
          value={value.format === "null" ? "" : value.data}
          onChange={(data) =>
            onChange({ ...value, data, format: value.format === "null" ? "text" : value.format })
          }
        />
      )}
    </>
  );
}

function Headers(props: { headers: Header[]; onChange: (headers: Header[]) => void }): VNode {
  const { headers, onChange } = props;
  const edit = (index: number, change: Partial<Header>): void =>
    onChange(headers.map((it, at) => (at === index ? { ...it, ...change } : it)));
  return (
    <>
      {headers.map((header, index) => (
        <div key={index} class="record-header">
          <TextField
            label={`Header ${index + 1} name`}
            required
            value={header.name}
            onChange={(name) => edit(index, { name })}
          />
          <TextField
            label={`Header ${index + 1} value`}
            value={header.value}
            onChange={(value) => edit(index, { value })}
          />
          <Button
            kind="quiet"
            icon="close"
            label={`Remove header ${index + 1}`}
            onClick={() => onChange(headers.filter((_, at) => at !== index))}
          />
        </div>
      ))}
      <div>
        <Button small icon="plus" onClick={() => onChange([...headers, { name: "", value: "" }])}>
          Add header
        </Button>
      </div>
    </>
  );
}

interface ProduceProps {
  topic: string;
  partitions: number;
  onProduced: () => void;
  onClose: () => void;
}

interface Produced {
  partition: number;
  offset: number;
  warnings?: string[];
}

export function ProduceDialog({ topic, partitions, onProduced, onClose }: ProduceProps): VNode {
  const [key, setKey] = useState<Data>({ format: "null", data: "", subject: `${topic}-key` });
  const [value, setValue] = useState<Data>({ format: "text", data: "", subject: `${topic}-value` });
  const [headers, setHeaders] = useState<Header[]>([]);
  const [partition, setPartition] = useState("");
  const [warnings, setWarnings] = useState<string[]>();
  const submit = async (): Promise<boolean> => {
    const body = {
      key: toBody(key),
      value: toBody(value),
      headers,
      partition: partition === "" ? null : Number(partition),
    };
    const path = recordsPath(topic);
    const written = await request<Produced>("POST", path, { body });
    toast(`Produced to partition ${written.partition} at offset ${written.offset}.`);
    onProduced();
    // The dialog stays open to show them.
    setWarnings(written.warnings?.map((text) => `The record was written, but ${text}`));
    return written.warnings === undefined;
  };
  return (
    <FormDialog wide title="Produce a record" action="Produce" onSubmit={submit} onClose={onClose}>
      <Warnings warnings={warnings} />
      <DataFields name="Key" value={key} onChange={setKey} />
      <DataFields name="Value" value={value} onChange={setValue} />
      <Headers headers={headers} onChange={setHeaders} />
      <PartitionField
        partitions={partitions}
        none="Automatic"
        value={partition}
        onChange={setPartition}
      />
    </FormDialog>
  );
}
