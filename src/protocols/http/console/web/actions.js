// What can be changed: one window for all actions, and the notes afterwards with which they can be undone.
//
// An action is an object:
//   title, about      what the window says
//   fields            {name: {label, kind, value, options, hint, isShown, hasFocus, format}}; the kind `text` is an editor for
//                     `format(values)`, which marks the `line` of an error
//   check(values)     asks the node what would happen, and returns {lines, view, mustType, isPointless, accept}; called again when a
//                     field changes. `accept` is called if this result is the one that the window shows.
//   mustReview        nothing can be sent until the check of the latest input is shown. An error with `needsReview` repeats the check.
//   typeLabel(word)   asks for the word in `mustType`, if that is not the name of a service
//   isWide            the window has room for an editor
//   run(values)       does it, and returns {done, undo}; `undo` is `{label, requests}`, see undo.js

import { editor } from './editor.js';
import { html, nothing } from './lib/lit-html.js';
import { redraw, reload, why } from './parts.js';
import { may } from './rights.js';
import { text } from './text.js';
import { takeBack } from './undo.js';

const KEPT = 'roost-notes';
const KEPT_MS = 3_600_000;
const KEPT_CHARS = 200_000;

let [open, notes] = [undefined, keptNotes()];
// Identifies the page that is being shown.
let subject;

/** Returns the notes with an undo that this tab has shown before it loaded the page. */
function keptNotes() {
  const all = JSON.parse(sessionStorage.getItem(KEPT) ?? '[]');
  return all.filter(({ id }) => Date.now() - id < KEPT_MS);
}

// The next person in front of this browser may not see what the last one did.
addEventListener('logout', () => setNotes([]));

function setNotes(all) {
  notes = all;
  const kept = JSON.stringify(notes.filter(({ undo }) => undo));
  // A browser keeps only a few megabytes.
  sessionStorage.setItem(KEPT, kept.length < KEPT_CHARS ? kept : '[]');
  redraw();
}

/** Records which page is being shown, and dismisses the notification of any other page. */
export function enterPage(shown) {
  subject = shown;
  if (notes.some((note) => note.subject !== subject)) setNotes([]);
}

/** Opens the window for an action. */
export function start(action) {
  const values = Object.fromEntries(Object.entries(action.fields).map(([name, field]) => [name, field.value ?? '']));
  open = { action, values, effect: undefined, error: undefined, isBusy: false, typed: '', turn: 0 };
  redraw();
  document.querySelector('#action').showModal();
  // A browser would put the caret at the end of the text, and the focus on the frame of an editor that scrolls.
  document.querySelector('#action textarea')?.setSelectionRange(0, 0);
  const named = Object.keys(action.fields).find((name) => action.fields[name].hasFocus);
  const first = document.querySelector(named ? `#action [name=${named}]` : '#action :is(input, select, textarea)');
  first?.focus({ preventScroll: true });
  // The name of a new key starts with the current folder.
  if (named) first.setSelectionRange(first.value.length, first.value.length);
  check();
}

function close() {
  open = undefined;
  document.querySelector('#action').close();
  redraw();
}

const hasUnsavedText = () =>
  Object.entries(open?.action.fields ?? {}).some(([name, { kind, value = '' }]) => kind === 'text' && open.values[name] !== value);

function setDiscarding(isDiscarding) {
  open.isDiscarding = isDiscarding;
  redraw();
  document.querySelector(isDiscarding ? '#action .discard button' : '#action textarea').focus();
}

/** Closes the dialog, but asks first if that would discard edits. A second Escape returns to the editor. */
function cancel(event) {
  if (!event.cancelable || !hasUnsavedText()) return close();
  event.preventDefault();
  setDiscarding(!open.isDiscarding);
}

// Browsers do not let a page prevent two `cancel` events in a row, so the key itself is intercepted.
addEventListener('keydown', (event) => {
  if (event.key === 'Escape' && !event.isComposing && hasUnsavedText()) cancel(event);
});

addEventListener('beforeunload', (event) => {
  if (hasUnsavedText()) event.preventDefault();
});

/** Asks what the action would do. Its answer is the confirmation that people read. */
async function check() {
  const asked = open;
  if (!asked?.action.check) return;
  const turn = (asked.turn += 1);
  asked.isChecking = true;
  redraw();
  const result = await asked.action.check({ ...asked.values }).then(
    (effect) => ({ effect, error: undefined }),
    (error) => ({ effect: undefined, error }),
  );
  // After a later change of a field, this asks again.
  if (open !== asked || turn !== asked.turn) return;
  Object.assign(asked, result, { isChecking: false });
  result.effect?.accept?.();
  // A confirmation only counts for what was shown when it was typed.
  if (asked.action.mustReview) asked.typed = '';
  redraw();
}

let timer;

function change(name, value) {
  open.values[name] = value;
  open.isDiscarding = false;
  // What an action does does not depend on its reason.
  if (name !== 'reason') {
    open.turn += 1;
    open.isChecking ||= open.action.mustReview;
    clearTimeout(timer);
    timer = setTimeout(check, 250);
  }
  redraw();
}

async function submit(event) {
  event.preventDefault();
  // Enter in a field submits a form that has no submit button.
  if (open.isDiscarding) return;
  const { action, values } = open;
  Object.assign(open, { isBusy: true, error: undefined });
  redraw();
  try {
    const { done, undo } = await action.run(values);
    close();
    tell(done ?? text.actions.done, undo);
    reload();
  } catch (error) {
    if (!open) return tell(text.actions.failed(error.message));
    Object.assign(open, { isBusy: false, error });
    redraw();
    if (error.needsReview) check();
  }
}

/** Shows a notification until the user closes it or leaves the page. It replaces the previous one. */
function tell(message, undo) {
  setNotes([{ id: Date.now(), subject, message, undo }]);
}

const dismiss = (note) => setNotes(notes.filter((other) => other !== note));

async function undo(note) {
  dismiss(note);
  try {
    await takeBack(note.undo.requests);
    tell(text.actions.undone);
    reload();
  } catch (error) {
    tell(text.actions.failed(error.message), note.undo);
  }
}

const control = (name, { kind, options, hint, required, format }, values, error) => {
  const value = values[name];
  const onInput = (event) => change(name, event.target.value);
  if (kind === 'choice') {
    return html`<select name=${name} @change=${onInput}>
      ${options.map(([option, label]) => html`<option value=${option} ?selected=${String(option) === String(value)}>${label}</option>`)}
    </select>`;
  }
  if (kind === 'file') {
    return html`<input name=${name} type="file" @change=${(event) => change(name, event.target.files[0])}>`;
  }
  if (kind === 'text') {
    return editor({ name, value, format: format(values), errorLine: error?.line, onInput });
  }
  return html`<input name=${name} type=${kind ?? 'text'} min="0" autocomplete="off" ?required=${required} placeholder=${hint ?? nothing}
    .value=${value} @input=${onInput}>`;
};

const discardPrompt = () => html`<p class="buttons discard">
  <strong role="alert">${text.actions.unsaved}</strong>
  <button type="button" @click=${() => setDiscarding(false)}>${text.actions.keepEditing}</button>
  <button type="button" class="main hard" @click=${close}>${text.actions.discard}</button>
</p>`;

const form = ({ action, values, effect, error, isBusy, isChecking, isDiscarding, typed }) => {
  const isConfirmed = !effect?.mustType || typed === effect.mustType;
  const isReviewed = !action.check || (effect && !effect.isPointless && !(action.mustReview && isChecking));
  const type = (event) => {
    open.typed = event.target.value;
    redraw();
  };
  return html`
    <form @submit=${submit}>
      <h2 id="action-title">${action.title}</h2>
      ${action.about ? html`<p>${action.about}</p>` : nothing}
      ${Object.entries(action.fields).map(([name, field]) =>
        field.isShown?.(values) === false ? nothing : html`<label>${field.label} ${control(name, field, values, error)}</label>`,
      )}
      <div class="effect" aria-live="polite">
        ${isChecking && !effect ? html`<p class="quiet">${text.actions.checking}</p>` : nothing}
        ${effect?.lines.map((line) => html`<p>${line}</p>`)} ${effect?.view}
        ${error ? html`<p class="error" role="alert">${why(error)}</p>` : nothing}
      </div>
      ${effect?.mustType
        ? html`<label class="last">${(action.typeLabel ?? text.actions.typeName)(effect.mustType)} <input autocomplete="off" .value=${typed} @input=${type}></label>`
        : nothing}
      ${isDiscarding
        ? discardPrompt()
        : html`<p class="buttons">
            <button type="button" @click=${cancel}>${text.cancel}</button>
            <button class="main ${action.isHard ? 'hard' : ''}" ?disabled=${isBusy || !isConfirmed || !isReviewed}>${action.send}</button>
          </p>`}
    </form>`;
};

// A file field also fires this event, when its picker is dismissed.
const onCancel = (event) => event.target === event.currentTarget && cancel(event);

export const dialog = () =>
  html`<dialog id="action" class=${open?.action.isWide ? 'wide' : nothing} aria-labelledby="action-title" @cancel=${onCancel}>${open ? form(open) : nothing}</dialog>`;

export const toasts = () => html`
  <div class="notes" aria-live="polite">
    ${notes.map(
      (note) => html`<p>
        ${note.message}
        ${note.undo ? html`<button @click=${() => undo(note)}>${note.undo.label ?? text.actions.undo}</button>` : nothing}
        <button class="plain" aria-label=${text.close} @click=${() => dismiss(note)}>×</button>
      </p>`,
    )}
  </div>`;

/** A button for an action that needs the permission `right` for a path or pattern, or for several. If the user does not have it, the button is
 * grey and says why. */
export const button = (label, action, { me, right = 'operate', at = '/', isOff, isPlain, isMain } = {}) => {
  const closed = [at].flat().find((one) => !may(me, right, one));
  const title = closed ? text.actions.notAllowed(right, closed) : nothing;
  return html`<button type="button" class=${isPlain ? 'plain' : isMain ? 'main' : nothing} title=${title} ?disabled=${closed || isOff} @click=${() => start(action())}>${label}</button>`;
};

export const reasonField = { label: text.actions.reason, hint: text.actions.reasonHint, required: true };

/** A field with durations in seconds. */
export const timeField = (label, value, { isOptional } = {}) => ({
  label,
  value,
  kind: 'choice',
  options: text.actions.durations.filter(([seconds]) => seconds || isOptional),
});
