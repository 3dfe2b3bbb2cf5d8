// The difference between two values, by lines and within them by words. JSON is compared as text, since parsing would round long numbers.
// @ts-check

/** The most pairs of lines that are compared. Beyond it, the differing parts of both values are shown whole. */
const DIFF_PAIRS_MAX = 1_000_000;
/** The unchanged lines that are shown on each side of a change. */
const DIFF_CONTEXT_LINES = 3;

/** @typedef {{ sign: " " | "-" | "+", lines: string[] }} DiffRun */

/** Returns the lines of a text, each with its line ending. */
const linesOf = (/** @type {string} */ text) => Array.from(text.match(/[^\n]*\n|[^\n]+/g) ?? []);

/**
 * Returns the runs of kept, removed and added lines that make one text of another.
 * @param {string[]} before
 * @param {string[]} after
 */
function diffRuns(before, after) {
  const shorter = Math.min(before.length, after.length);
  let [head, tail] = [0, 0];
  while (head < shorter && before[head] === after[head]) head += 1;
  while (head + tail < shorter && before.at(-1 - tail) === after.at(-1 - tail)) tail += 1;
  const [removed, added] = [before, after].map((all) => all.slice(head, all.length - tail));
  /** @type {DiffRun[]} */
  const middle = removed.length * added.length > DIFF_PAIRS_MAX ? [{ sign: "-", lines: removed }, { sign: "+", lines: added }] : shortestDiff(removed, added);
  /** @type {DiffRun[]} */
  const runs = [{ sign: " ", lines: before.slice(0, head) }, ...middle, { sign: " ", lines: before.slice(before.length - tail) }];
  return runs.filter((run) => run.lines.length > 0);
}

/**
 * Returns the runs that keep a longest common subsequence.
 * @param {string[]} before
 * @param {string[]} after
 */
function shortestDiff(before, after) {
  const width = after.length + 1;
  const table = new Uint32Array((before.length + 1) * width);
  const common = (/** @type {number} */ i, /** @type {number} */ j) => table[i * width + j];
  for (let i = before.length - 1; i >= 0; i -= 1) {
    for (let j = after.length - 1; j >= 0; j -= 1) {
      table[i * width + j] = before[i] === after[j] ? common(i + 1, j + 1) + 1 : Math.max(common(i + 1, j), common(i, j + 1));
    }
  }
  /** @type {DiffRun[]} */
  const runs = [];
  for (let i = 0, j = 0; i < before.length || j < after.length; ) {
    const isRemoved = i < before.length && (j === after.length || common(i + 1, j) >= common(i, j + 1));
    const sign = before[i] === after[j] ? " " : isRemoved ? "-" : "+";
    if (runs.at(-1)?.sign !== sign) runs.push({ sign, lines: [] });
    runs.at(-1).lines.push(sign === "+" ? after[j] : before[i]);
    if (sign !== "+") i += 1;
    if (sign !== "-") j += 1;
  }
  return runs;
}

/**
 * Returns the text of removed or added lines, with a mark around each word that the lines in their place lack.
 * @param {string} before
 * @param {string} after
 * @param {DiffRun["sign"]} sign
 */
function markedWords(before, after, sign) {
  const wordsOf = (/** @type {string} */ text) => Array.from(text.match(/[\p{L}\p{M}\p{N}_]+|\n|[^\S\n]+|./gu) ?? []);
  const own = diffRuns(wordsOf(before), wordsOf(after)).filter((run) => run.sign === " " || run.sign === sign);
  return own.map((run) => {
    const text = run.lines.join("").replaceAll("\n", `\n${sign} `);
    return run.sign === " " ? text : el("mark", {}, text);
  });
}

/**
 * Shows what changes if a version replaces the current value.
 * @param {KeyRow | null} current
 * @param {KeyRow} version
 */
function valueDiff(current, version) {
  const note = (/** @type {string} */ text) => el("p.small", {}, text);
  const isRetyped = current && current.content_type !== version.content_type;
  const notes = isRetyped ? [note(`The content type changes from ${current.content_type ?? "none"} to ${version.content_type ?? "none"}.`)] : [];
  if (!current) notes.push(note("The key does not exist now."));
  if (current && current.value === version.value && current.value64 === version.value64) return [...notes, note("The values are equal.")];
  if (current?.value64 || version.value64) {
    return [...notes, note(`Binary data: ${bytes(valueBytes(version).length)} in this version${current ? `, ${bytes(valueBytes(current).length)} now` : ""}.`)];
  }
  const [before, after] = [current?.value ?? "", version.value];
  // Lines that differ only in their endings would look equal.
  const showsCr = before.includes("\r") !== after.includes("\r") || isMixed(before) || isMixed(after);
  if (before && before.endsWith("\n") !== after.endsWith("\n")) notes.push(note(`Only ${after.endsWith("\n") ? "this version" : "the current value"} ends with a line break.`));
  const runs = diffRuns(linesOf(before), linesOf(after));
  const shown = (/** @type {DiffRun} */ run) => run.lines.map((line) => line.replace("\n", "").replaceAll("\r", showsCr ? "␍" : ""));
  const block = (/** @type {DiffRun} */ run, /** @type {number} */ at) => {
    const { sign } = run;
    const tag = { " ": "span", "-": "del", "+": "ins" }[sign];
    const [removed, added] = sign === "-" ? [run, runs[at + 1]] : [runs[at - 1], run];
    if (removed?.sign === "-" && added?.sign === "+") return el(tag, {}, `${sign} `, markedWords(shown(removed).join("\n"), shown(added).join("\n"), sign));
    const texts = shown(run).map((line) => `${sign} ${line}`);
    const hidden = texts.length - 2 * DIFF_CONTEXT_LINES;
    if (sign === " " && hidden > 1) texts.splice(DIFF_CONTEXT_LINES, hidden, `… ${plural(hidden, "unchanged line")}`);
    return el(tag, {}, texts.join("\n"));
  };
  return [...notes, note("Restoring this version removes the lines with - and adds those with +."),
    el("pre.value.whole", { tabindex: 0 }, runs.map(block))];
}
