// The outcomes of changes whose dialog was closed before the broker responded. Closing does not withdraw a request.
import { asError, isUncertain } from "../api/client";
import { sessionNumber } from "../auth/token";
import { sentence } from "../lib/format";
import { createStore, useStore } from "../lib/store";
import { Button } from "./Button";
import { Notice } from "./States";
import { Prose, type Tone } from "./Text";
import { currentToast } from "./Toast";

interface Outcome {
  title: string;
  tone: Tone;
  text: string;
}

const outcomes = createStore(new Map<Promise<unknown>, Outcome>());
sessionNumber.subscribe(() => outcomes.set(new Map()));

/** Shows that a change is in progress, and then how it ended, until the user dismisses that. */
export async function reportOutcome(title: string, change: Promise<unknown>) {
  const show = (tone: Tone, text: string) => outcomes.set(new Map(outcomes.get()).set(change, { title, tone, text }));
  const earlierToast = currentToast();
  show("info", "The request was already sent, and may still take effect.");

  try {
    await change;
    show("ok", (currentToast() !== earlierToast && currentToast()) || "The request was completed.");
  } catch (thrown) {
    const error = asError(thrown);
    show("error", sentence(error.message) + (isUncertain(error) ? " The change may have been made." : ""));
  }
}

export function Outcomes() {
  const all = [...useStore(outcomes)];
  if (all.length === 0) return null;

  return (
    <div class="outcomes stack tight">
      {all.map(([change, { title, tone, text }]) => (
        <Notice key={change} tone={tone}>
          <p>
            <b>
              <bdi>{title}</bdi>:
            </b>{" "}
            <Prose text={text} />
          </p>
          <Button onClick={() => outcomes.set(new Map(all.filter(([other]) => other !== change)))}>Dismiss</Button>
        </Notice>
      ))}
    </div>
  );
}
