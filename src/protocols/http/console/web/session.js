// A session: what one running program has registered.

import { read } from './api.js';
import { pathLink } from './config-names.js';
import { html } from './lib/lit-html.js';
import { badge, show } from './parts.js';
import { text } from './text.js';

const words = text.session;

export const session = {
  title: ({ id }) => words.title(id),

  parts: ({ id = '' }) => ({ found: () => read(`/v1/sessions/${encodeURIComponent(id)}`) }),

  view: ({ found }, { id }) => html`
    <h1>${words.title(id)}</h1>
    <section class="panel">
      ${found?.error?.status === 410
        ? badge('off', words.ended)
        : show(found, ({ timeout_ms, ephemerals, address }) => html`
            ${address ? html`<p>${words.address(address)}</p>` : ''}
            <p>${words.timeout(timeout_ms)} ${ephemerals.length ? words.holds(ephemerals.length) : words.holdsNone}</p>
            <ul>${ephemerals.map((path) => html`<li>${pathLink(path)}</li>`)}</ul>`)}
    </section>`,
};
