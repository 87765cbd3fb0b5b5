// The search of the manual. search.rs has scored each term in each section. The first four functions add up those scores exactly as it
// does for `roost manual`.
"use strict";

const input = document.querySelector("search input");
const list = document.querySelector("search ol");

/** Reduces a lowercase word to the form that it shares with its relatives. */
function stem(word) {
  for (const rules of INDEX.rules.stemmingSteps) {
    const rule = rules.find(([ending, replacement]) =>
      word.endsWith(ending) && word.length - ending.length + replacement.length >= INDEX.rules.stemCharsMin);
    if (rule) word = word.slice(0, -rule[0].length) + rule[1];
  }
  return word;
}

/** Returns the terms to look up for a query, each once. */
function queryTerms(query) {
  const words = (query.match(/\w+/g) ?? []).map(word => word.toLowerCase());
  const topic = words.filter(word => !INDEX.rules.ignored.includes(word));
  return [...new Set((topic.length ? topic : words).map(stem))];
}

/** Returns the score of a term in each section. An unknown term stands for all terms that start with it. */
function scores(term) {
  const known = Object.hasOwn(INDEX.terms, term) ? [term] : Object.keys(INDEX.terms).filter(other => other.startsWith(term));
  const best = new Map();
  for (const [at, score] of known.flatMap(other => INDEX.terms[other])) best.set(at, Math.max(score, best.get(at) ?? 0));
  return best;
}

/** Returns the positions of the sections that match, best first. */
function search(terms) {
  const totals = new Map();
  for (const [at, score] of terms.flatMap(term => [...scores(term)])) {
    const { sum, count } = totals.get(at) ?? { sum: 0, count: 0 };
    totals.set(at, { sum: sum + score, count: count + 1 });
  }

  const isWanted = at => !INDEX.subjects[at].length || terms.some(term => INDEX.subjects[at].includes(term));
  const rank = at => totals.get(at).sum * totals.get(at).count * (isWanted(at) ? 100 : INDEX.otherSubjectPercent);
  return [...totals.keys()].sort((a, b) => rank(b) - rank(a) || a - b);
}

function excerpt(text, terms) {
  const found = terms.map(term => text.search(new RegExp(`\\b${term}`, "i"))).filter(at => at >= 0);
  const at = found.length ? Math.max(0, Math.min(...found) - 40) : 0;
  return (at ? "…" : "") + text.slice(at, at + 140);
}

function show() {
  const terms = queryTerms(input.value);
  const found = search(terms);
  list.replaceChildren(...found.slice(0, 12).map(at => {
    const [href, page, heading, text] = SECTIONS[at];
    const link = Object.assign(document.createElement("a"), { href });
    const title = Object.assign(document.createElement("b"), { textContent: page === heading ? page : `${page}: ${heading}` });
    link.append(title, excerpt(text, terms));
    const item = document.createElement("li");
    item.append(link);
    return item;
  }));
  if (terms.length && !found.length) list.textContent = "Nothing found";
  list.hidden = !terms.length;
}

input.addEventListener("input", show);
document.addEventListener("keydown", event => {
  const links = [...list.querySelectorAll("a")];
  const at = links.indexOf(document.activeElement);
  if (event.key === "/" && document.activeElement !== input) input.focus();
  else if (event.key === "Escape") { input.value = ""; show(); }
  else if (event.key === "ArrowDown" && !list.hidden) links[at + 1]?.focus();
  else if (event.key === "ArrowUp" && at >= 0) (links[at - 1] ?? input).focus();
  else if (event.key === "Enter" && document.activeElement === input) links[0]?.click();
  else return;
  event.preventDefault();
});
list.addEventListener("click", () => { list.hidden = true; });
