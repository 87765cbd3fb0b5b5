// What a service consists of at a glance: its instances by state, and its versions with their shares of the traffic.

import { html, nothing, svg } from './lib/lit-html.js';
import { text } from './text.js';

const KINDS = ['up', 'suspect', 'unhealthy', 'moving', 'out', 'lost'];

/** A bar with the instances by state: `{up, suspect, unhealthy, moving, out, lost}`. Its title has the numbers. */
export function stateBar(counts) {
  const all = KINDS.reduce((sum, kind) => sum + (counts[kind] ?? 0), 0);
  if (!all) return nothing;
  const title = text.shares.states(counts);
  let at = 0;
  const parts = KINDS.filter((kind) => counts[kind]).map((kind) => {
    // A single one among many stays visible.
    const width = Math.max((counts[kind] / all) * 100, 3);
    const part = svg`<rect class=${kind} x=${at} width=${width} y="0" height="8"></rect>`;
    at += width;
    return part;
  });
  return html`<svg class="states" viewBox="0 0 ${at} 8" preserveAspectRatio="none" role="img" aria-label=${title}><title>${title}</title>${parts}</svg>`;
}

const MAJOR = 3;

/** Returns versions, `{name: {instances, weight}}`, the one with most traffic first, as `{name, instances, percent}`. */
export function versionsOf(versions) {
  const all = Object.entries(versions).map(([name, { instances, weight }]) => ({ name, instances, weight }));
  const sum = all.reduce((sum, { weight }) => sum + weight, 0);
  return all
    .sort((a, b) => b.weight - a.weight || b.instances - a.instances)
    .map(({ name, instances, weight }) => ({ name, instances, percent: sum ? (weight / sum) * 100 : 0 }));
}

/** The versions in a line: how many instances each has. More than one gets the share of the traffic, too. */
export function versionLine(versions) {
  const all = versionsOf(versions);
  if (!all.length) return '';
  const shown = all.slice(0, MAJOR);
  return html`<span class="versions">
    ${shown.map(({ name, instances, percent }) => html`<span><b>${name}</b> <small class="quiet">${text.shares.size(instances, all.length > 1 ? percent : undefined)}</small></span>`)}
    ${all.length > MAJOR ? html`<span class="quiet">${text.shares.more(all.length - MAJOR)}</span>` : ''}
  </span>`;
}
