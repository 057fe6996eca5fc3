import type { ComponentChildren } from "preact";
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { useAction } from "../api/action";
import { isUncertain, statusOf } from "../api/client";
import { Button } from "./Button";
import { Conflict, type DefinitionCall, type Revision } from "./Conflict";
import { Field } from "./Fields";
import { reportOutcome } from "./Outcomes";
import { ErrorNotice } from "./States";

interface DialogProps {
  title: string;
  onClose: () => void;
  /** `drawer` fills the right side of the window. */
  shape?: "wide" | "drawer";
  tools?: ComponentChildren;
  children: ComponentChildren;
}

/** A modal dialog that is open for as long as it is rendered. */
export function Dialog({ title, onClose, shape, tools, children }: DialogProps) {
  const ref = useRef<HTMLDialogElement>(null);
  const id = useId();
  useLayoutEffect(() => {
    const opener = document.activeElement;
    const dialog = ref.current;
    dialog?.showModal();
    dialog?.querySelector<HTMLElement>(".dialog-body > .field :is(input, textarea, select)")?.focus();
    return () => {
      // This runs before the dialog is removed, and until then the rest of the page cannot take the focus.
      queueMicrotask(() => {
        if (document.activeElement !== document.body) return;
        (opener instanceof HTMLElement && opener.isConnected ? opener : document.querySelector("main"))?.focus();
      });
    };
  }, []);
  return (
    <dialog
      ref={ref}
      class={shape}
      aria-labelledby={id}
      onClose={onClose}
      closedby={shape === "drawer" ? "any" : undefined}
    >
      <header>
        <h2 id={id}>{title}</h2>
        {tools}
        <Button variant="quiet" icon="close" label="Close" onClick={onClose} />
      </header>
      {children}
    </dialog>
  );
}

interface FormProps extends Omit<DialogProps, "tools"> {
  submitLabel: string;
  /** Makes the change. The dialog closes when it succeeds, unless `staysOpen` is set. */
  onSubmit: (revision: Revision) => Promise<unknown>;
  /** Adds a button for a dry run. Returns what to show if that succeeds. */
  onCheck?: (revision: Revision) => Promise<ComponentChildren>;
  /** For the edit of a definition: the revision that the form shows, and how to read the current one after a conflict. */
  edits?: { revision?: Revision; current: DefinitionCall };
  /** What the page must keep showing if the dialog is closed during the change, such as a new password. */
  keeps?: ComponentChildren;
  staysOpen?: boolean;
  disabled?: boolean;
  /** Marks the change as destructive: the user must type this name first. */
  confirmName?: string;
}

/** Returns a function that runs a change, and then says whether the dialog is still open. If not, the page has the outcome. */
function useChange(title: string, keeps: ComponentChildren): (change: Promise<unknown>) => Promise<boolean> {
  const [state] = useState<{ isOpen: boolean; reportPending?: () => void }>({ isOpen: true });
  useLayoutEffect(
    () => () => {
      state.isOpen = false;
      // A change that closes its own dialog ends in this task.
      setTimeout(() => state.reportPending?.());
    },
    [state],
  );

  return async (change) => {
    state.reportPending = () => reportOutcome(title, change, keeps);
    try {
      await change;
      return state.isOpen;
    } finally {
      state.reportPending = undefined;
    }
  };
}

/** The browser cannot point at an invalid field that is folded away. */
function unfold({ target }: Event) {
  if (target instanceof Element) target.closest("details")?.setAttribute("open", "");
}

export function FormDialog({
  submitLabel,
  onSubmit,
  onCheck,
  edits,
  keeps,
  staysOpen,
  disabled,
  confirmName,
  children,
  ...dialog
}: FormProps) {
  const action = useAction();
  const change = useChange(dialog.title, keeps);
  // Later polls must not replace it, or the broker would accept an edit that overwrites what the user has not seen.
  const [revision, setRevision] = useState(edits?.revision);
  const [typed, setTyped] = useState("");
  const [isCheck, setIsCheck] = useState(false);
  const [verdict, setVerdict] = useState<ComponentChildren>();
  const [isEdited, setEdited] = useState(false);
  const hasConflict = edits !== undefined && statusOf(action.error) === 412;
  // An error ends with the next edit, unless the change may have been made or the user must resolve it.
  const isLasting = hasConflict || (!isCheck && isUncertain(action.error));
  const error = isEdited && !isLasting ? undefined : action.error;
  const isBlocked = disabled || action.busy || (confirmName !== undefined && typed.trim() !== confirmName.trim());
  const body = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => {
    // The outcome is below the fields, which in a long form is out of view.
    if (action.error || verdict) body.current?.lastElementChild?.scrollIntoView({ block: "nearest" });
  }, [action.error, verdict]);
  function start(isDryRun: boolean, request: () => Promise<void>) {
    setIsCheck(isDryRun);
    setVerdict(undefined);
    setEdited(false);
    action.run(request);
  }
  function save(required: Revision) {
    if (isBlocked) return;
    setRevision(required);
    start(false, async () => {
      const isOpen = await change(onSubmit(required));
      if (isOpen && !staysOpen) dialog.onClose();
    });
  }
  function submit(event: Event) {
    event.preventDefault();
    save(revision);
  }
  return (
    <Dialog {...dialog}>
      <form onSubmit={submit} onInput={() => setEdited(true)} onInvalidCapture={unfold}>
        <div class="dialog-body" ref={body}>
          {children}
          {confirmName !== undefined && (
            <Field
              label={
                <>
                  Type <code>{confirmName}</code> to confirm
                </>
              }
              value={typed}
              onInput={setTyped}
            />
          )}
          {onCheck && (
            <div>
              <Button disabled={isBlocked} onClick={() => start(true, async () => setVerdict(await onCheck(revision)))}>
                Check without saving
              </Button>
            </div>
          )}
          {!isEdited && verdict}
          <ErrorNotice error={error} isChange={!isCheck} />
          {hasConflict && <Conflict current={edits.current} onReplace={save} />}
        </div>
        <footer>
          <Button onClick={dialog.onClose}>Cancel</Button>
          <Button submit variant={confirmName === undefined ? "primary" : "danger"} disabled={isBlocked}>
            {action.busy ? "Working…" : submitLabel}
          </Button>
        </footer>
      </form>
    </Dialog>
  );
}
