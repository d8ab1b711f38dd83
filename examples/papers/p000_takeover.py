"""Paper 000: takeover time and lost writes over T and t, simulated

Five boards on a LAN run the real protocol in virtual time. A service gets 20 writes a second, and its state is copied every T
seconds. At a random moment its board loses power. The standby asks to take over after a silence of L + t: the lease and the grace.
In the paper, it takes over after T + t.

The engine `copies` is the method of the paper. With `log`, the default of Hedgerow, the writes also go to the standby at once.
"""

from statistics import mean, median

from frame import Plot, Report, Row, Setup, Table, output


def run(setup: Setup) -> Report:
    program = setup.program("HEDGEROW_TAKEOVER", "-p", "hedgerow-netsim", "--features", "measure", "--example", "takeover")
    text = output(program, "--grid", "--runs", "1" if setup.is_quick else "20")
    runs = Table.parse("runs", "Each run", text, is_shown=False)
    cells = dict.fromkeys(tuple((key, row[key]) for key in ("engine", "every_s", "lease_s", "grace_s")) for row in runs.rows)
    grid = Table("grid", "The grid", [summary(dict(cell), runs.where(**dict(cell))) for cell in cells])

    rows = [row | {"timing": f"L = {row['lease_s']} s, t = {row['grace_s']} s"} for row in runs.rows]
    copies = [row for row in rows if row["engine"] == "copies"]
    paper: list[Row] = [
        {"every_s": row["every_s"], "takeover_s": row["paper_s"], "timing": "paper: T + t, t = 0.3 s"}
        for row in grid.where(engine="copies", grace_s=0.3)
    ]
    every = "T: seconds between two copies"
    plots = [
        Plot("lines", "Takeover", copies + paper, "every_s", "takeover_s", "timing", every, "seconds"),
        Plot("lines", "Lost writes, all timings", rows, "every_s", "lost_writes", "engine", every, "writes"),
        Plot("lines", "Messages of the active", copies, "every_s", "message_bytes_per_s", "timing", every, "bytes a second"),
    ]
    notes = [
        "Lines show medians, and whiskers the least and the greatest value. The time to start the program is not simulated.",
        "Users choose L and t by a preset: `lan` has 1.5 and 0.3 s, `sd` 3 and 0.5 s, `wan` 5 and 1 s.",
        "Messages are leases, gossip and announcements of copies, without headers. `000-interval` measures the copies on real boards.",
    ]
    return Report([grid, runs], plots, notes)


def summary(cell: Row, runs: list[Row]) -> Row:
    def column(name: str) -> list[float]:
        return [float(row[name]) for row in runs]

    return cell | {
        "runs": len(runs),
        "paper_s": round(float(cell["every_s"]) + float(cell["grace_s"]), 2),
        "takeover_median_s": round(median(column("takeover_s")), 2),
        "takeover_max_s": max(column("takeover_s")),
        "lost_writes_mean": round(mean(column("lost_writes")), 1),
        "lost_writes_max": round(max(column("lost_writes"))),
        "lost_synced_writes": round(sum(column("lost_synced_writes"))) if cell["engine"] == "log" else "no fsync",
        "message_bytes_per_s": round(mean(column("message_bytes_per_s"))),
    }
