import { withoutBidiControls } from "../lib/format";
import { createStore, useStore } from "../lib/store";

const TOAST_DURATION_MS = 6000;

const message = createStore("");
let timer: number | undefined;

/** Confirms that something has worked. Errors are shown next to what caused them, and stay. */
export function toast(text: string) {
  message.set(withoutBidiControls(text));
  clearTimeout(timer);
  timer = setTimeout(() => message.set(""), TOAST_DURATION_MS);
}

export function Toast() {
  const text = useStore(message);
  return (
    <div class="toast" role="status">
      {text && <p>{text}</p>}
    </div>
  );
}
