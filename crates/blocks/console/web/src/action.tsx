// Buttons that change something. Each asks first, says how it went, and is shown only to the role `write`.
import type { ComponentChildren } from "preact";
import { render } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { Notice } from "./parts";
import { useRole } from "./place";

export type Field = {
  name: string;
  label: string;
  value?: string;
  isLong?: boolean;
  isRequired?: boolean;
};
type Question = {
  label: string;
  question: string;
  detail?: ComponentChildren;
  isDestructive?: boolean;
  fields?: Field[];
  /** Does it, and returns what to tell the user. */
  run: (values: Record<string, string>) => Promise<string>;
};

/** The dialog lives outside the screen with the question as it was at the click, so that polling cannot change what is confirmed. */
function ask(question: Question) {
  const holder = document.body.appendChild(document.createElement("div"));
  const remove = () => {
    render(null, holder);
    holder.remove();
  };
  render(<Dialog {...question} onClosed={remove} />, holder);
}

export function Action(props: Question) {
  if (!useRole("write")) return null;
  return (
    <button type="button" class={props.isDestructive ? "destructive" : ""} onClick={() => ask(props)}>
      {props.label}
    </button>
  );
}

function Input({ field }: { field: Field }) {
  const { name, isRequired: required, value } = field;
  const shared = { id: `field-${name}`, name, required, defaultValue: value, spellcheck: false };
  return field.isLong ? <textarea rows={10} {...shared} /> : <input {...shared} />;
}

function Dialog(props: Question & { onClosed: () => void }) {
  const dialog = useRef<HTMLDialogElement>(null);
  const [error, setError] = useState("");
  const [isBusy, setBusy] = useState(false);
  useEffect(() => dialog.current?.showModal(), []);
  // The question belongs to the screen on which it was asked.
  useEffect(() => {
    const mounted = new AbortController();
    if (!isBusy) addEventListener("hashchange", () => dialog.current?.close(), { signal: mounted.signal });
    return () => mounted.abort();
  }, [isBusy]);
  const submit = async (event: SubmitEvent) => {
    event.preventDefault();
    if (isBusy) return;
    setBusy(true);
    try {
      const values = Object.fromEntries(new FormData(event.target as HTMLFormElement)) as Record<string, string>;
      dispatchEvent(new CustomEvent("done", { detail: await props.run(values) }));
      dialog.current?.close();
    } catch (cause) {
      setError(cause instanceof Error ? cause.message : String(cause));
      setBusy(false);
    }
  };
  return (
    <dialog
      ref={dialog}
      aria-labelledby="question"
      onClose={props.onClosed}
      onCancel={(event) => isBusy && event.preventDefault()}
    >
      <form onSubmit={submit}>
        <h2 id="question">{props.question}</h2>
        {props.detail && <p>{props.detail}</p>}
        {props.fields?.map((field) => (
          <label for={`field-${field.name}`}>
            {field.label}
            <Input field={field} />
          </label>
        ))}
        {error && (
          <Notice tone="bad">
            <span role="alert">{error}</span>
          </Notice>
        )}
        <div class="tools">
          <button type="button" disabled={isBusy} onClick={() => dialog.current?.close()}>
            Cancel
          </button>
          <button type="submit" disabled={isBusy} class={props.isDestructive ? "primary destructive" : "primary"}>
            {props.label}
          </button>
        </div>
      </form>
    </dialog>
  );
}

/** Tells how the last action went. */
export function Outcome() {
  const [text, setText] = useState("");
  useEffect(() => {
    let timer = 0;
    addEventListener("done", (event) => {
      setText((event as CustomEvent<string>).detail);
      clearTimeout(timer);
      timer = setTimeout(() => setText(""), 8_000);
    });
  }, []);
  return (
    <div role="status" class="outcome">
      {text}
    </div>
  );
}
