/** A connector's config: its keys' definitions, its secrets and its JSON form. */

import type * as Api from "../../lib/api-types";

export type Config = Record<string, string | null>;

export type Key = Api.ConnectorKey;
export type Validation = Api.ConnectorValidation;

export const CLASS = "connector.class";
/** Stands for a secret. A worker that receives it keeps the stored value. */
export const MASK = "[hidden]";
const SECRET_NAME =
  /(password|secret|token|credentials?|jaas\.config|(api|access|private)\.?key)$/i;
const REFERENCE = /^\$\{[^}]*\}$/;

export function pluginPath(plugin: string, suffix = ""): string {
  return `/connector-plugins/${encodeURIComponent(plugin)}/config${suffix}`;
}

/** By the key's type, or by its name if the plugin does not define it. */
export function isSecret(name: string, keys: Key[]): boolean {
  const key = keys.find((it) => it.name === name);
  return key ? key.type === "PASSWORD" : SECRET_NAME.test(name);
}

/** Sorts the keys and hides the secrets, which a JVM worker returns as they are. */
export function masked(config: Config, keys: Key[]): Config {
  const entries = Object.entries(config).sort(([a], [b]) => a.localeCompare(b));
  return Object.fromEntries(
    entries.map(([name, value]) => [
      name,
      value && isSecret(name, keys) && !REFERENCE.test(value) ? MASK : value,
    ]),
  );
}

function isObject(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/**
 * Reads a config, or a request with `name` and `config`. A mask stands for the value in
 * `previous`. It throws if the text is neither.
 */
export function parseConfig(text: string, previous: Config): Config {
  let parsed: unknown;
  try {
    parsed = JSON.parse(text);
  } catch (error) {
    throw new Error(`This is not valid JSON: ${(error as Error).message}`, { cause: error });
  }
  if (!isObject(parsed)) throw new Error("The config must be a JSON object.");
  const { name, config } = parsed;
  const values = isObject(config) ? { ...config, ...(name !== undefined && { name }) } : parsed;
  const entry = ([key, value]: [string, unknown]): [string, string | null] => {
    if (value === null) return [key, null];
    // The parser has already rounded such a number.
    const isRounded = typeof value === "number" && Math.abs(value) > Number.MAX_SAFE_INTEGER;
    if (typeof value === "object" || isRounded)
      throw new Error(`The value of ${key} must be a string. Put it in quotes.`);
    return [key, value === MASK ? (previous[key] ?? MASK) : String(value)];
  };
  return Object.fromEntries(Object.entries(values).map(entry));
}

export interface Problem {
  name: string;
  message: string;
  isError: boolean;
}

export function problemsOf(validation: Validation | undefined): Problem[] {
  const errors = validation?.configs.flatMap(({ value }) =>
    (value?.errors ?? []).map((message) => ({ name: value?.name ?? "", message, isError: true })),
  );
  const warnings = validation?.warnings.map((it) => ({ ...it, isError: false }));
  return [...(errors ?? []), ...(warnings ?? [])];
}
