/** Numbers and times as text. An unknown value is a dash. */

type Maybe = number | null | undefined;

export const UNKNOWN = "–";
const whole = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en-US", { notation: "compact", maximumSignificantDigits: 3 });
const rounded = new Intl.NumberFormat("en-US", { maximumSignificantDigits: 3 });
const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
const TIME_UNITS: [string, number][] = [
  ["d", 86_400_000],
  ["h", 3_600_000],
  ["min", 60_000],
  ["s", 1_000],
];

/** 12,345 */
export function count(value: Maybe): string {
  return value == null ? UNKNOWN : whole.format(value);
}

/** 12.3K */
export function compact(value: Maybe): string {
  return value == null ? UNKNOWN : short.format(value);
}

/** 1 topic, 2 topics */
export function plural(value: number, noun: string, nouns = `${noun}s`): string {
  return `${count(value)} ${value === 1 ? noun : nouns}`;
}

/** 12.1 KiB */
export function bytes(value: Maybe): string {
  if (value == null) return UNKNOWN;
  let unit = 0;
  while (Math.abs(value) >= 1024 ** (unit + 1) && unit < BYTE_UNITS.length - 1) unit += 1;
  const scaled = value / 1024 ** unit;
  return `${(Math.abs(scaled) < 100 ? rounded : whole).format(scaled)} ${BYTE_UNITS[unit]}`;
}

/** 12.1 KiB/s */
export function perSecond(format: (value: number) => string): (value: Maybe) => string {
  return (value) => (value == null ? UNKNOWN : `${format(value)}/s`);
}

/** 1.5 h, 0.25 ms */
export function duration(ms: Maybe): string {
  if (ms == null) return UNKNOWN;
  const [unit, size] = TIME_UNITS.find(([, size]) => Math.abs(ms) >= size) ?? ["ms", 1];
  return `${rounded.format(ms / size)} ${unit}`;
}

/** 2026-01-31 14:05:09, in the browser's time zone, with milliseconds on request. */
export function time(ms: Maybe, withMillis = false): string {
  if (ms == null || ms < 0) return UNKNOWN;
  const local = new Date(ms - new Date(ms).getTimezoneOffset() * 60_000);
  if (Number.isNaN(local.getTime())) return String(ms);
  return local
    .toISOString()
    .slice(0, withMillis ? -1 : -5)
    .replace("T", " ");
}

/** An API message as a sentence. */
export function sentence(text: string): string {
  const start = /^[a-z]+[ :,]/.test(text) ? text.charAt(0).toUpperCase() + text.slice(1) : text;
  return /[.!?]$/.test(start) ? start : `${start}.`;
}
