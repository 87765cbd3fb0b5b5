// The recent history of one instance: what happened to it, and what operators did to it.

import { get } from './api.js';
import { html } from './lib/lit-html.js';
import { atMostEvery } from './load.js';
import { serviceHref, show } from './parts.js';
import { covers, coversService } from './rights.js';
import { concerned, text } from './text.js';
import { instanceTimeline } from './timeline.js';

const words = text.instance;
const AUDIT_LINES = 500;

/** Returns the parts of a page that `historyView` needs. */
export function historyParts({ name, ns }) {
  const audit = { latest: true, people: true, done: true, text: '/roost/', limit: AUDIT_LINES };
  return {
    history: () => get('/v1/history', { service: name, namespace: ns }),
    audit: atMostEvery(2_000, () => get('/v1/audit', audit)),
  };
}

/** Returns whether an override selects `instance`, which belongs to the service `name`. */
function selects({ pattern, ip, instance: id, selector = {} }, instance, { name, ns }) {
  const address = `${instance.host}:${instance.port}`;

  return (
    (covers(pattern, instance.path) || coversService(pattern, { namespace: ns ?? '', name })) &&
    (!ip || ip === instance.host || ip === address) &&
    (!id || id === instance.id || `=${id}` === instance.id || id === address) &&
    Object.entries(selector).every(([key, value]) => instance.metadata[key] === value)
  );
}

export function historyView({ history, audit, reasons, registeredMs }, instance, params) {
  const current = reasons?.value?.get(instance.path)?.map(({ policy }) => policy) ?? [];

  function affectsInstance(line) {
    const [, override] = /^\/roost\/policies\/overrides\/(.+)$/.exec(line.path) ?? [];
    if (!override) return concerned(line) === instance.path;
    if (current.includes(override)) return true;

    const wasRegistered = line.at_ms >= registeredMs?.value;
    return wasRegistered && line.policy?.pattern && selects(line.policy, instance, params);
  }

  const namesInstance = ({ list, ids }) => ids.some((id) => `${list}/${id}` === instance.path);

  return show(history, ({ changes }) => {
    const own = changes.filter(namesInstance);
    const lines = audit?.value?.lines.filter(affectsInstance) ?? [];
    // An entry only names the first few of the instances that changed together.
    const mayBeIncomplete = changes.some((one) => one.count > one.ids.length && !namesInstance(one));

    return html`
      ${own.length || lines.length ? instanceTimeline(own, lines) : html`<p class="quiet">${words.noHistory}</p>`}
      <p class="quiet">
        ${mayBeIncomplete ? words.incompleteHistory : ''}
        <a href=${serviceHref(params.name, params.ns, 'history')}>${words.serviceHistory}</a>
      </p>`;
  });
}
