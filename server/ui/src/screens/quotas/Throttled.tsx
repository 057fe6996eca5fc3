import type { Throttling } from "../../api/types";
import { Badge } from "../../components/Text";
import { count } from "../../lib/format";

const MAX_SHOWN = 5;

/** A line for each delay or rejection of the last minute. */
export function Throttled({ all = [], describe }: { all?: Throttling[]; describe: (one: Throttling) => string }) {
  return (
    <>
      {all.slice(0, MAX_SHOWN).map((one) => (
        <small key={describe(one)}>
          <Badge tone={one.rejected ? "error" : "warning"}>{one.rejected ? "Rejected" : "Delayed"}</Badge>{" "}
          <bdi>{describe(one)}</bdi>
        </small>
      ))}
      {all.length > MAX_SHOWN && <small>and {count(all.length - MAX_SHOWN)} more</small>}
    </>
  );
}
