import type { ComponentChildren } from "preact";
import { Icon, type IconName } from "./Icon";

interface Props {
  onClick?: () => void;
  variant?: "primary" | "danger" | "quiet";
  icon?: IconName;
  /** The name for screen readers, if the text is missing or does not stand alone. */
  label?: string;
  disabled?: boolean;
  submit?: boolean;
  children?: ComponentChildren;
}

/** A disabled button stays focusable, so that the keyboard does not lose its position when a click disables it. */
export function Button({ onClick, variant, icon, label, disabled, submit, children }: Props) {
  return (
    <button
      type={submit ? "submit" : "button"}
      class={`button ${variant ?? ""} ${children ? "" : "square"}`}
      aria-label={label}
      title={children ? undefined : label}
      aria-disabled={disabled}
      onClick={(event) => (disabled ? event.preventDefault() : onClick?.())}
    >
      {icon && <Icon name={icon} />}
      {children}
    </button>
  );
}
