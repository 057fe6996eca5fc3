import type { Message } from "../../api/types";
import { Age, Badge, None } from "../../components/Text";
import { RESTRICTIONS } from "../../lib/restrictions";

const MAX_CLIENT_CHARACTERS = 32;

/** What a queue message is waiting for. */
export function MessageStatus({ message }: { message: Message }) {
  const { status, holder, blockedBy, nextAttemptAt, limitedBy, leaseUntil } = message;
  if (limitedBy)
    return (
      <>
        <Badge tone="info">{RESTRICTIONS[limitedBy]}</Badge>{" "}
        {nextAttemptAt && (
          <>
            next attempt <Age time={nextAttemptAt} />
          </>
        )}
      </>
    );

  switch (status) {
    case "ready":
    case "delayed":
      return <span class="muted">{status}</span>;
    case "behind_key":
      return <Badge>behind #{blockedBy}</Badge>;
    case "backing_off":
      return (
        <>
          <Badge tone="warning">backing off</Badge> next attempt <Age time={nextAttemptAt} />
        </>
      );
    case "in_flight":
      return (
        <>
          <Badge tone="info">in flight</Badge>{" "}
          {holder && (
            <>
              <bdi>{holder.clientId.slice(0, MAX_CLIENT_CHARACTERS)}</bdi> for <Age time={holder.since} bare />
            </>
          )}
          {leaseUntil && (
            <>
              {holder && ", "}lease ends <Age time={leaseUntil} />
            </>
          )}
        </>
      );
    default:
      return <None />;
  }
}
