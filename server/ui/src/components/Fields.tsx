// Form controls.
import type { ComponentChildren } from "preact";
import { useId } from "preact/hooks";
import { Icon } from "./Icon";

interface FieldProps {
  label: ComponentChildren;
  value: string;
  onInput: (value: string) => void;
  hint?: ComponentChildren;
  placeholder?: string;
  required?: boolean;
  /** Lets a password manager fill it in. */
  autocomplete?: "username" | "current-password";
  /** `number` accepts whole numbers from 1. */
  type?: "number" | "password";
  /** Makes it a text area for code. */
  rows?: number;
}

export function Field({ label, onInput, hint, type, rows, ...rest }: FieldProps) {
  const id = useId();
  const common = {
    ...rest,
    id,
    spellcheck: false,
    autocomplete: rest.autocomplete ?? "off",
    autocapitalize: "off" as const,
    "aria-describedby": hint ? `${id}-hint` : undefined,
    onInput: (event: { currentTarget: { value: string } }) => onInput(event.currentTarget.value),
  };
  return (
    <div class="field">
      <label for={id}>{label}</label>
      {rows ? (
        <textarea {...common} rows={rows} />
      ) : type === "number" ? (
        <input {...common} type="number" min={1} />
      ) : type === "password" ? (
        <input {...common} type="password" />
      ) : (
        <input {...common} type="text" />
      )}
      {hint && <small id={`${id}-hint`}>{hint}</small>}
    </div>
  );
}

interface ChoiceProps<T extends string> {
  label: string;
  value: T;
  options: [value: T, title: string][];
  onChange: (value: T) => void;
}

/** With `compact`, only screen readers get the label. */
export function Select<T extends string>({
  label,
  value,
  options,
  onChange,
  compact,
}: ChoiceProps<T> & { compact?: boolean }) {
  const id = useId();
  return (
    <div class="field">
      <label for={id} class={compact ? "unseen" : undefined}>
        {label}
      </label>
      <select id={id} value={value} onChange={(event) => onChange(event.currentTarget.value as T)}>
        {options.map(([option, title]) => (
          <option key={option} value={option}>
            {title}
          </option>
        ))}
      </select>
    </div>
  );
}

export function Segments<T extends string>({ label, value, options, onChange }: ChoiceProps<T>) {
  return (
    <fieldset class="segments" aria-label={label}>
      {options.map(([option, title]) => (
        <button key={option} type="button" aria-pressed={option === value} onClick={() => onChange(option)}>
          {title}
        </button>
      ))}
    </fieldset>
  );
}

export function SearchBox({
  label,
  value,
  onInput,
}: {
  label: string;
  value: string;
  onInput: (value: string) => void;
}) {
  return (
    <div class="search">
      <Icon name="search" />
      <input
        type="search"
        aria-label={label}
        aria-keyshortcuts="/"
        placeholder={label}
        spellcheck={false}
        value={value}
        onInput={(event) => onInput(event.currentTarget.value)}
      />
    </div>
  );
}

/** Options that most users leave alone. */
export function MoreOptions({ children }: { children: ComponentChildren }) {
  return (
    <details>
      <summary>More options</summary>
      <div class="field-grid">{children}</div>
    </details>
  );
}
