// A part of the last week that somebody has marked. The address of the page has it, so everybody who opens the address sees the same.

import { now } from './api.js';
import { html, nothing, svg } from './lib/lit-html.js';
import { clock, go, here, minuteOf } from './parts.js';
import { text } from './text.js';

const MINUTE_MS = 60_000;
const BARS = 60;
const HOUR_MS = BARS * MINUTE_MS;
const DAY_MINUTES = 1_440;

/** The parameters of a page that name the span. */
export const SPAN = ['from', 'to'];

/** Returns the marked span, `{from, to}` in ms since 1970, or undefined. */
function spanOf(params) {
  const [from, to] = SPAN.map((name) => Date.parse(params[name] ?? ''));
  return from < to ? { from, to } : undefined;
}

/** Returns a function that says whether a time is within the marked span; all times are if there is none. */
export function within(params) {
  const span = spanOf(params);
  return (ms) => !span || (ms >= span.from && ms < span.to);
}

// Whole seconds are short, and people can read them.
const written = (ms) => new Date(ms).toISOString().replace(/\.\d+Z/, 'Z');

/** Returns the address of this page with another span. */
const spanHref = (from, to) => here({ from: written(from), to: written(to), before: '' });

/** Says which span is marked, with a way to see everything again. */
export function spanNote(params) {
  const span = spanOf(params);
  if (!span) return nothing;
  return html`<p class="span">
    ${text.span.only(minuteOf(span.from), minuteOf(span.to))}
    <a href=${here({ from: '', to: '', before: '' })}>${text.span.all}</a>
  </p>`;
}

// Minutes begin with the clock's, so that a span does not depend on the moment at which it is marked.
const nextMinute = () => Math.floor(now() / MINUTE_MS + 1) * MINUTE_MS;

const lastHour = () => ({ from: nextMinute() - HOUR_MS, each: 1 });

/** Returns the time that the chart shows: where it begins, and how many minutes each bar has. It is the last hour, or what is marked if that is
 * earlier: whoever marks a part of a day sees it larger. */
export function frameOf(params) {
  const span = spanOf(params);
  if (!span || span.from >= lastHour().from) return lastHour();
  const each = Math.ceil((span.to - span.from) / HOUR_MS);
  const [middle, length] = [(span.from + span.to) / 2, each * HOUR_MS];
  const from = Math.floor((middle - length / 2) / MINUTE_MS) * MINUTE_MS;
  return { from: Math.min(from, nextMinute() - length), each };
}

/** Links that mark the latest minutes, for people who cannot drag. */
export function spanChoices() {
  const end = nextMinute();
  return html`<p class="quiet last">${text.span.last}
    ${[5, 15, 30, DAY_MINUTES, 7 * DAY_MINUTES].map((minutes) => html` <a href=${spanHref(end - minutes * MINUTE_MS, end)}>${text.span.minutes(minutes)}</a>`)}
  </p>`;
}

/** Returns the parameters by which the node selects the marked span, and the time of the chart. */
export function spanQuery(params) {
  const { from, to } = spanOf(params) ?? {};
  const frame = frameOf(params);
  return { from_ms: from, until_ms: to, minutes_from_ms: frame.from, minutes_each: frame.each };
}

const CAME = ['registered', 'recovered'];
const LEFT = ['left', 'removed'];

// The bars that somebody is marking, as indexes.
let marking;

/** Returns the index of the bar at which a pointer is. */
function barAt(event) {
  const { left, width } = event.currentTarget.getBoundingClientRect();
  return Math.min(Math.max(Math.floor(((event.clientX - left) / width) * BARS), 0), BARS - 1);
}

const marked = () => [Math.min(...marking), Math.max(...marking)];

// The possible intervals between the labels of the time axis, in minutes.
const TICK_MINUTES = [10, 15, 30, 60, 120, 180, 360, 720, DAY_MINUTES, 2 * DAY_MINUTES];

/** The time axis of a chart that starts at `begin` and covers `minutes`. Its labels are round times in the chosen time zone. */
function axis(begin, minutes) {
  // Labels that include a date need more room. `margin` is the percentage at each end where a label would be cut off.
  const [most, margin] = minuteOf(begin).includes(' ') ? [4, 11] : [6, 5];
  const step = (TICK_MINUTES.find((it) => minutes / it <= most) ?? Math.ceil(minutes / most)) * MINUTE_MS;
  const offset = clock.zone() === 'utc' ? 0 : new Date(begin).getTimezoneOffset() * MINUTE_MS;
  const first = Math.ceil((begin - offset) / step) * step + offset;
  const ticks = Array.from({ length: most }, (_, at) => first + at * step)
    .map((ms) => [ms, ((ms - begin) / (minutes * MINUTE_MS)) * 100])
    .filter(([, x]) => x >= margin && x <= 100 - margin);
  return html`<svg class="axis" aria-hidden="true">
    <line x1="0" x2="100%" y1="0.5" y2="0.5"></line>
    ${ticks.map(([ms, x]) => svg`<line x1="${x}%" x2="${x}%" y1="0" y2="4"></line><text x="${x}%" y="16">${minuteOf(ms)}</text>`)}
  </svg>`;
}

const legend = () => html`<ul class="legend">
  ${Object.entries(text.span.legend).map(([kind, name]) => html`<li><svg viewBox="0 0 1 1" aria-hidden="true"><rect class=${kind} width="1" height="1"></rect></svg>${name}</li>`)}
</ul>`;

/** Bars for the minutes of a history: arrivals above the line, departures below it. Failures are next to the line. Part of them can be marked. */
export function bars(known, params, { from: begin, each } = lastHour()) {
  const timeAt = (bar) => begin + bar * each * MINUTE_MS;
  const barOf = (ms) => Math.floor((ms - begin) / (each * MINUTE_MS));
  const minutes = Array.from({ length: BARS }, () => [0, 0, 0]);
  for (const { at_ms, counts } of known) {
    const minute = minutes[barOf(at_ms)];
    if (!minute) continue;
    for (const [what, count] of Object.entries(counts)) minute[CAME.includes(what) ? 0 : LEFT.includes(what) ? 1 : 2] += count;
  }
  const most = Math.max(1, ...minutes.map(([came, left, lost]) => Math.max(came, left + lost)));
  const height = (value) => (value ? Math.max((value / most) * 22, 2) : 0);
  const down = (event) => {
    event.currentTarget.setPointerCapture(event.pointerId);
    marking = [barAt(event), barAt(event)];
  };
  const move = (event) => {
    if (!marking) return;
    marking[1] = barAt(event);
    dispatchEvent(new Event('redraw'));
  };
  const up = () => {
    if (!marking) return;
    const [first, last] = marked();
    marking = undefined;
    go(spanHref(timeAt(first), timeAt(last + 1)));
  };
  const cancel = () => (marking = undefined);
  const span = spanOf(params);
  const shown = marking ? marked() : span && [span.from, span.to - 1].map(barOf);
  const from = shown && Math.max(shown[0], 0);
  return html`<svg class="bars" viewBox="0 0 360 48" preserveAspectRatio="none" role="img" aria-label=${text.span.chart}
    @pointerdown=${down} @pointermove=${move} @pointerup=${up} @pointercancel=${cancel}>
    <title>${text.span.chart}</title>
    ${shown && shown[1] >= from ? svg`<rect class="marked" x=${from * 6} width=${(shown[1] - from + 1) * 6} y="0" height="48"></rect>` : nothing}
    <line x1="0" x2="360" y1="24" y2="24"></line>
    ${minutes.map(
      ([came, left, lost], at) => svg`
        <rect class="came" x=${at * 6 + 1} width="4" y=${23.5 - height(came)} height=${height(came)}></rect>
        <rect class="lost" x=${at * 6 + 1} width="4" y="24.5" height=${height(lost)}></rect>
        <rect class="left" x=${at * 6 + 1} width="4" y=${24.5 + height(lost)} height=${height(left)}></rect>`,
    )}
  </svg>
  ${axis(begin, BARS * each)} ${legend()}
  ${known.length ? html`<p class="quiet last">${text.span.scale(most, each)}</p>` : nothing}`;
}
