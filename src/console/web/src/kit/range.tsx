/** The period that a page's charts show. The URL's `range` holds it. */

import type { VNode } from "preact";
import { useParam } from "../lib/router";
import { Segmented } from "./form";

const MINUTE_MS = 60_000;
const DEFAULT_RANGE = "15m";
const RANGES = new Map([
  ["5m", 5 * MINUTE_MS],
  ["15m", 15 * MINUTE_MS],
  ["30m", 30 * MINUTE_MS],
  ["1h", 60 * MINUTE_MS],
  ["6h", 360 * MINUTE_MS],
]);

export function useTimeRange(): { rangeMs: number | undefined; pollMs: number; control: VNode } {
  const [requested, setRange] = useParam("range", DEFAULT_RANGE);
  const range = RANGES.has(requested) ? requested : DEFAULT_RANGE;
  return {
    rangeMs: RANGES.get(range),
    pollMs: range.endsWith("h") ? 20_000 : 5_000,
    control: (
      <Segmented
        label="Time range"
        value={range}
        options={[...RANGES.keys()]}
        onChange={setRange}
      />
    ),
  };
}
