import type { IconNode } from "lucide";
import { h } from "preact";
import { useRef, useState } from "preact/hooks";
import { may, type Access } from "../api/client";
import { t, type TextKey } from "../lib/texts";

export function Icon({ of }: { of: IconNode }) {
  return (
    <svg class="icon" viewBox="0 0 24 24" aria-hidden="true">
      {of.map(([tag, attributes]) => h(tag, attributes))}
    </svg>
  );
}

interface ButtonProps {
  label: TextKey;
  icon?: IconNode;
  /** A quiet button shows only its icon. */
  kind?: "primary" | "danger" | "quiet";
  /** Marks a button that opens a dialog for deleting something. */
  isDestructive?: boolean;
  needs?: Access;
  disabled?: boolean;
  /** Without it the button submits its form. */
  onClick?: () => unknown;
}

export function Button({ label, icon, kind, isDestructive, needs, disabled, onClick }: ButtonProps) {
  if (needs && !may(needs)) return null;
  const name = kind === "quiet" ? t(label) : undefined;
  return (
    <button
      type={onClick ? "button" : "submit"}
      class={`button ${kind ?? ""} ${isDestructive ? "destructive" : ""}`}
      title={name}
      aria-label={name}
      disabled={disabled}
      onClick={onClick}
    >
      {icon && <Icon of={icon} />}
      {!name && t(label)}
    </button>
  );
}

interface MenuProps<T> {
  label: TextKey;
  icon: IconNode;
  caption?: string;
  items: readonly T[];
  current?: T;
  name: (item: T) => string;
  onPick: (item: T) => void;
}

export function Menu<T extends string>({ label, icon, caption, items, current, name, onPick }: MenuProps<T>) {
  const [isOpen, setOpen] = useState(false);
  const opener = useRef<HTMLButtonElement>(null);
  function show(open: boolean) {
    opener.current?.focus();
    setOpen(open);
  }
  function onKeyDown(event: KeyboardEvent) {
    if (event.key !== "Escape" || !isOpen) return;
    event.preventDefault();
    show(false);
  }
  return (
    <div
      class="menu"
      onKeyDown={onKeyDown}
      // Safari does not focus a clicked button, which would close the menu before the click.
      onMouseDown={(event) => event.preventDefault()}
      onFocusOut={(event) => event.currentTarget.contains(event.relatedTarget as Node) || setOpen(false)}
    >
      <button
        ref={opener}
        type="button"
        class="button quiet"
        title={t(label)}
        aria-expanded={isOpen}
        onClick={() => show(!isOpen)}
      >
        <Icon of={icon} />
        <span class="unseen">{t(label)}</span>
        {caption && <span class="wide-only">{caption}</span>}
      </button>
      {isOpen && (
        <div>
          {items.map((item) => (
            <button
              type="button"
              aria-current={item === current}
              onClick={() => {
                show(false);
                onPick(item);
              }}
            >
              {name(item)}
            </button>
          ))}
        </div>
      )}
    </div>
  );
}
