"""Sums up the reports of scripts/chaos, fault by fault: DIR/runs.json and DIR/table.md."""

import json
import sys
from collections import defaultdict
from pathlib import Path


def main(directory):
    runs = [run_of(path) for path in sorted(directory.glob("*/report.json"))]
    faults = defaultdict(lambda: {"real": new_row(), "simulated": new_row()})
    for run in runs:
        kind = "simulated" if run["simulated"] else "real"
        for name in {event["fault"] for event in run["events"]}:
            # It is to lose something, which says nothing of the promises.
            row = faults[name if run["flush"] else f"{name}, never flushed"][kind]
            events = [event for event in run["events"] if event["fault"] == name]
            row["runs"] += 1
            row["times"] += len(events)
            row["operations"] += run["operations"]
            row["anomalies"] += run["anomalies"]
            gaps = [event["longest_gap_ms"] for event in events]
            row["longest_gap_ms"] = max(row["longest_gap_ms"], *gaps)
    (directory / "runs.json").write_text(json.dumps({"faults": faults, "runs": runs}, indent=1))
    (directory / "table.md").write_text("".join(line + "\n" for line in table(runs, faults)))


def new_row():
    return {"runs": 0, "times": 0, "operations": 0, "anomalies": 0, "longest_gap_ms": 0}


def run_of(path):
    report = json.loads(path.read_text())
    summary = report["summary"]
    steps = report["scenario"]["step"]
    return {
        "scenario": report["scenario"]["name"],
        "simulated": report["simulated"],
        "nodes": report["nodes"],
        "seed": report["seed"],
        "flush": report["flush"],
        "events": [
            {
                "fault": name_of(steps[event["step"]]["fault"]),
                "what": event["what"],
                "longest_gap_ms": event["longest_gap_ms"],
            }
            for event in report["events"]
        ],
        "left_out": report["left_out"],
        "operations": summary["sent"] + summary["consumed"] + summary["read"],
        "acknowledged": summary["acknowledged"],
        "anomalies": len(report["anomalies"]),
        "longest_gap_ms": report["longest_gap_ms"],
        "written_after_ms": report["written_after_ms"],
        "report": f"{path.parent.name}/report.html",
    }


def name_of(fault):
    """The name of a fault, which may come with figures."""
    return fault if isinstance(fault, str) else next(iter(fault))


def table(runs, faults):
    """A row a fault, first of real nodes and then of simulated ones."""
    yield "| fault | real runs | times | longest gap | simulated runs | times | longest gap | operations | anomalies |"
    yield "|---|---:|---:|---:|---:|---:|---:|---:|---:|"
    for name, kinds in sorted(faults.items()):
        cells = [name]
        for row in (kinds["real"], kinds["simulated"]):
            gap = f"{row['longest_gap_ms'] / 1000:.1f} s" if row["runs"] else ""
            cells += [f"{row['runs']:,}", f"{row['times']:,}", gap]
        for figure in ("operations", "anomalies"):
            cells.append(f"{sum(row[figure] for row in kinds.values()):,}")
        yield "| " + " | ".join(cells) + " |"
    for kind, simulated in (("real", False), ("simulated", True)):
        of_kind = [run for run in runs if run["simulated"] == simulated]
        if not of_kind:
            continue
        acknowledged = sum(run["acknowledged"] for run in of_kind)
        broken = sum(run["anomalies"] > 0 for run in of_kind)
        yield f"\n{len(of_kind):,} {kind} runs, {acknowledged:,} writes acknowledged; {broken} runs violated a guarantee."


main(Path(sys.argv[1]))
