// The outcomes of changes whose dialog was closed before the broker responded. Closing does not withdraw a request.
import type { ComponentChildren } from "preact";
import { asError, isUncertain } from "../api/client";
import { sessionNumber } from "../auth/token";
import { sentence } from "../lib/format";
import { createStore, useStore } from "../lib/store";
import { Button } from "./Button";
import { Notice } from "./States";
import { Prose, type Tone } from "./Text";
import { currentToast } from "./Toast";

/** What a change returns if neither its toast nor an error says how it ended. */
export class Outcome {
  tone: Tone;
  text: string;

  constructor(tone: Tone, text: string) {
    this.tone = tone;
    this.text = text;
  }
}

interface Shown extends Outcome {
  title: string;
  keeps?: ComponentChildren;
}

const outcomes = createStore(new Map<Promise<unknown>, Shown>());
sessionNumber.subscribe(() => outcomes.set(new Map()));

/** Shows that a change is in progress, and then how it ended, until the user dismisses that. */
export async function reportOutcome(title: string, change: Promise<unknown>, keeps?: ComponentChildren) {
  const show = (outcome: Outcome, mayApply = true) =>
    outcomes.set(new Map(outcomes.get()).set(change, { ...outcome, title, keeps: mayApply && keeps }));
  const earlierToast = currentToast();
  show(new Outcome("info", "The request was already sent, and may still take effect."));

  try {
    const result = await change;
    const text = (currentToast() !== earlierToast && currentToast()) || "The request was completed.";
    show(result instanceof Outcome ? result : new Outcome("ok", text));
  } catch (thrown) {
    const error = asError(thrown);
    const text = sentence(error.message) + (isUncertain(error) ? " The change may have been made." : "");
    show(new Outcome("error", text), isUncertain(error));
  }
}

export function Outcomes() {
  const all = [...useStore(outcomes)];
  if (all.length === 0) return null;

  return (
    <div class="outcomes stack tight">
      {all.map(([change, { title, tone, text, keeps }]) => (
        <Notice key={change} tone={tone}>
          <p>
            <b>
              <bdi>{title}</bdi>:
            </b>{" "}
            <Prose text={text} />
          </p>
          {keeps}
          <Button onClick={() => outcomes.set(new Map(all.filter(([other]) => other !== change)))}>Dismiss</Button>
        </Notice>
      ))}
    </div>
  );
}
