// The search, and the limit on the length of every list.

// searchWords returns the words in the search field.
const searchWords = () => $('find').value.toLowerCase().split(/\s+/).filter(Boolean)

// matching returns the items that have every word of the search in one of their texts.
function matching(items, textsOf) {
  const words = searchWords()
  if (!words.length) return items
  return items.filter(item => {
    const text = textsOf(item).join(' ').toLowerCase()
    return words.every(word => text.includes(word))
  })
}

// namesWithProblems returns the names of all objects that a problem is about.
const namesWithProblems = f => new Set(f.problems.flatMap(p => [p.pid, p.election, p.group, p.lock, ...p.also ?? []]))

// shortList selects what a list shows. It keeps the items that match the search, puts those with the highest priority
// first, and cuts the list off at its limit unless the user has expanded it. noun is the plural of what the list holds,
// and unlisted counts the items that are fetched only when the list is expanded.
// It returns the items, and a button that expands or shortens the list, or null if the list is short anyway.
function shortList(items, { noun, limit, textsOf, priority = () => 0, unlisted = 0 }) {
  const found = matching(items, textsOf).toSorted((a, b) => priority(b) - priority(a))
  if (found.length <= limit) return { shown: found, button: null }
  const expanded = state.expanded.has(noun)
  const button = listButton(noun, expanded ? `Show fewer ${noun}` : `Show ${formatNumber(found.length + unlisted - limit)} more ${noun}`)
  return { shown: expanded ? found : found.slice(0, limit), button }
}

// listElements renders a short list. render returns one or several elements for an item, and wrap one for the button.
function listElements({ shown, button }, render, wrap) {
  return [...shown.flatMap(item => render(item)), ...(button ? [keyed(wrap(button), 'more ' + button.dataset.list)] : [])]
}

// listButton returns a button that expands a list, or shortens it again.
function listButton(noun, text) {
  const button = el('button', 'more', text)
  button.dataset.list = noun
  button.ariaExpanded = String(state.expanded.has(noun))
  return button
}

function toggleList(noun) {
  if (!state.expanded.delete(noun)) state.expanded.add(noun)
}

// unsearchedKeysNote names the consumer groups that have more stuck or postponed keys than a snapshot lists.
function unsearchedKeysNote(f) {
  const groups = (f?.streams ?? []).filter(s => s.stuck_keys > s.stuck.length || s.postponed_keys > (s.postponed?.length ?? 0))
  if (!groups.length) return ''
  const names = groups.length > maxNamesInCell ? plural(groups.length, 'consumer group') : formatList(groups.map(s => s.group))
  return `The search covers only the oldest stuck and postponed keys of ${names}; “fabric-node consumer show” lists all of them.`
}

// renderSearch says if nothing matches the search, as far as that is known. It runs after the lists.
function renderSearch(f) {
  const hasMatches = [...document.querySelectorAll('section:not(#past)')].some(s => !s.hidden)
  const note = unsearchedKeysNote(f)
  const noMatch = note || f?.unread?.length ? 'Nothing matches in the parts that can be shown.' : 'Nothing matches the search.'
  $('no-match').hidden = !f || !searchWords().length || hasMatches && !note
  $('no-match').textContent = hasMatches ? note : `${noMatch} ${note}`.trim()
}
