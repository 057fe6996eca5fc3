import { count, rate } from "../lib/format";
import type { Point } from "../lib/rates";
import { createStore, useStore } from "../lib/store";
import { BACKLOG_LINES, Chart, RATE_LINES } from "./Chart";
import { Segments } from "./Fields";

/** Shared by all screens, so that the choice survives navigation. */
const minutes = createStore("15");

/** The charts of rates and, for queues, of the backlog. */
export function Traffic({ points, hasBacklog }: { points: Point[]; hasBacklog: boolean }) {
  const range = useStore(minutes);
  const start = (points.at(-1)?.time ?? 0) - Number(range) * 60;
  const shown = points.filter((point) => point.time >= start);
  const ranges = (
    <Segments
      label="Time range"
      value={range}
      onChange={minutes.set}
      options={[
        ["5", "5 min"],
        ["15", "15 min"],
        ["60", "1 h"],
      ]}
    />
  );
  return (
    <div class="columns">
      <Chart title="Messages per second" points={shown} lines={RATE_LINES} format={rate} tools={ranges} />
      {hasBacklog && <Chart title="Queue backlog" points={shown} lines={BACKLOG_LINES} format={count} />}
    </div>
  );
}
