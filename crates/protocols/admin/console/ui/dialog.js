// Dialogs. In most of them the user confirms a change and sees the command that does the same.

import { ApiError } from "../error.js";
import { pageSignal } from "../route.js";
import { fill, h } from "./dom.js";
import { valuesOf } from "./form.js";
import { refresh } from "./live.js";
import { button, messageOf, note, notice, prose, row } from "./parts.js";

/** @import { Child } from "./dom.js" */
/** @import { Values } from "./form.js" */

const TOAST_MS = 5000;

/** @param {string} message */
function toast(message) {
  const shown = notice("good", message);
  document.querySelector(".toasts")?.replaceChildren(shown);
  setTimeout(() => shown.remove(), TOAST_MS);
}

/**
 * Copies the text of an element. Without HTTPS there is no clipboard, so it selects the text.
 * @param {Element} source
 */
export function copyButton(source) {
  // In a region that refreshes, the button and the text on the page may be older elements (`patch`).
  /** @param {Event} event */
  async function onclick({ currentTarget: copy }) {
    if (!(copy instanceof HTMLElement)) return;
    copy.addEventListener("blur", () => fill(copy, "Copy"), { once: true });
    try {
      await navigator.clipboard.writeText(source.textContent ?? "");
      copy.textContent = "Copied";
    } catch {
      const shown = source.isConnected ? source : copy.parentElement?.querySelector(source.localName);
      if (shown) getSelection()?.selectAllChildren(shown);
      copy.textContent = "Selected";
    }
  }
  return h("button", { type: "button", onclick }, "Copy");
}

/**
 * Opens a modal dialog, which closes when the user leaves the page.
 * @param {string} title @param {Child} content
 */
export function openDialog(title, content, className = "") {
  const dialog = h("dialog", { className, ariaLabel: title }, h("h2", "", title), content);
  dialog.onclose = () => dialog.remove();
  pageSignal().addEventListener("abort", () => dialog.remove());
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

/** @param {unknown} error */
function outcomeOf(error) {
  const outcome = error instanceof ApiError ? error.outcome : "unknown";
  if (outcome === "not_done") return "Nothing was changed.";
  return outcome === "done" ? "The change was made." : "The change may have been made. Check before you try again.";
}

/**
 * Asks for a change in a dialog.
 * @param {object} options
 * @param {string} options.title
 * @param {string} options.verb the text of the button
 * @param {Child} options.content explanations and fields
 * @param {(values: Values) => string} options.command
 * @param {(values: Values) => Promise<unknown>} options.run
 * @param {string} [options.done] the message after a success, unless `run` returns one
 * @param {(values: Values) => Promise<Child>} [options.preview] a dry run
 * @param {boolean} [options.isDestructive]
 */
export function action({ title, verb, content, command, run, done = "Done.", preview, isDestructive }) {
  const code = h("code");
  const result = h("div", { className: "optional", role: "alert" });
  const submit = h("button", isDestructive ? "primary danger" : "primary", verb);
  const form = h("form", "stack");

  /** @param {(values: Values) => Promise<void>} work */
  async function attempt(work) {
    if (submit.ariaDisabled || !form.reportValidity()) return;
    submit.ariaDisabled = "true";
    fill(result, note("Working…"));
    try {
      await work(valuesOf(form));
    } catch (error) {
      fill(result, notice("bad", prose(messageOf(error)), note(outcomeOf(error))));
      // The user may have closed the dialog while waiting, and must still learn of the failure.
      if (!dialog.isConnected) dialog = openDialog(title, form);
    }
    submit.ariaDisabled = null;
  }

  const showCommand = () => {
    fill(code, command(valuesOf(form)));
    fill(result);
  };
  const dryRun = preview && button("Preview", () => attempt(async (values) => fill(result, await preview(values))));
  const cancel = button("Cancel", () => dialog.close());
  const equivalent = h("div", "command", h("div", "", note("The same as a command"), code), copyButton(code));
  fill(form, content, equivalent, result, h("footer", "", row(cancel, dryRun, submit)));
  form.oninput = showCommand;
  form.onsubmit = (event) => {
    event.preventDefault();
    attempt(async (values) => {
      const message = await run(values);
      dialog.close();
      toast(typeof message === "string" ? message : done);
      refresh();
    });
  };
  showCommand();
  let dialog = openDialog(title, form);
}
