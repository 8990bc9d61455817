/** Modal dialogs. One is open while it is rendered, and Escape closes it. */

import type { ComponentChildren, VNode } from "preact";
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { useAction } from "../lib/api";
import { ErrorNotice } from "./feedback";
import { Button, TextField } from "./form";

interface DialogProps {
  title: string;
  wide?: boolean;
  onClose: () => void;
  children?: ComponentChildren;
}

function Frame({ title, wide, onClose, children }: DialogProps): VNode {
  const element = useRef<HTMLDialogElement>(null);
  const id = useId();
  useLayoutEffect(() => {
    const [dialog, opener] = [element.current, document.activeElement as HTMLElement | null];
    dialog?.showModal();
    return () => {
      dialog?.close();
      opener?.focus();
    };
  }, []);
  return (
    <dialog ref={element} class={wide ? "wide" : undefined} aria-labelledby={id} onCancel={onClose}>
      <h2 id={id}>{title}</h2>
      {children}
    </dialog>
  );
}

/** Shows something, with a Close button before `actions`. */
export function Dialog(props: DialogProps & { actions?: ComponentChildren }): VNode {
  return (
    <Frame {...props}>
      <div class="dialog-body stack">{props.children}</div>
      <footer>
        <Button onClick={props.onClose}>Close</Button>
        {props.actions}
      </footer>
    </Frame>
  );
}

interface FormDialogProps extends DialogProps {
  /** The text of the submit button. */
  action: string;
  /** A rejection is shown and keeps the input. Success closes the dialog, unless it returns `false`. */
  onSubmit: () => Promise<unknown>;
  danger?: boolean;
  disabled?: boolean;
  /** Further buttons. */
  actions?: ComponentChildren;
}

export function FormDialog(props: FormDialogProps): VNode {
  const { busy, error, run } = useAction();
  const form = useRef<HTMLFormElement>(null);
  // The error follows the fields, which may be taller than the screen.
  useLayoutEffect(() => {
    if (error) form.current?.scrollIntoView({ block: "end" });
  }, [error]);
  const submit = (event: Event): void => {
    event.preventDefault();
    if (busy || props.disabled) return;
    void run(async () => {
      if ((await props.onSubmit()) !== false) props.onClose();
    });
  };
  return (
    <Frame {...props}>
      <form ref={form} onSubmit={submit} aria-busy={busy}>
        <div class="dialog-body stack">{props.children}</div>
        <ErrorNotice error={error} />
        <footer>
          {props.actions}
          <Button onClick={props.onClose}>Cancel</Button>
          <Button submit kind={props.danger ? "danger" : "primary"} disabled={props.disabled}>
            {props.action}
          </Button>
        </footer>
      </form>
    </Frame>
  );
}

interface ConfirmDialogProps extends DialogProps {
  /** What the user must type, in the field labelled "Type … to confirm". */
  name: string;
  action: string;
  onConfirm: () => Promise<unknown>;
  /** Disables the action even after the name is typed. */
  disabled?: boolean;
  /** Further buttons. */
  actions?: ComponentChildren;
}

/** A destructive action. `children` explain what it does. */
export function ConfirmDialog({ name, onConfirm, children, ...dialog }: ConfirmDialogProps): VNode {
  const [typed, setTyped] = useState("");
  // A text field cannot hold control characters, and a label shows runs of spaces as one.
  const visible = (text: string): string => text.replace(/[\s\p{Cc}]+/gu, " ").trim();
  return (
    <FormDialog
      {...dialog}
      danger
      disabled={dialog.disabled || visible(typed) !== visible(name)}
      onSubmit={onConfirm}
    >
      {children}
      <TextField label={`Type ${visible(name)} to confirm`} value={typed} onChange={setTyped} />
    </FormDialog>
  );
}
