// The tables of jobs, consumer groups, locks, shared values and members.

const maxListedJobs = 12, maxListedConsumers = 12, maxListedStuckKeys = 5, maxListedLocks = 8, maxListedSets = 8, maxListedDepartures = 8
const maxNamesInCell = 4

// renderTable fills a table, and hides its section if there are no rows.
function renderTable(id, rows) {
  $(id).closest('section').hidden = !rows.length
  patchChildren($(id), rows)
}

// tableRows renders a short list as the rows of a table.
const tableRows = (list, render) => listElements(list, render, button => el('tr', '', withProps(td('', button), { colSpan: 9 })))

// noteRow returns a row that spans the table, for details of the row above it.
const noteRow = (key, ...children) => keyed(el('tr', 'below', withProps(td('meta', ...children), { colSpan: 8 })), key)

const resultTexts = { 'ok': 'succeeded', 'given up': 'abandoned' }

function jobRows(f) {
  const failed = j => ['failed', 'given up', 'missed'].includes(j.result)
  const troubled = namesWithProblems(f)
  const jobs = shortList(f.jobs, {
    noun: 'jobs', limit: maxListedJobs, textsOf: j => [j.name, resultTexts[j.result] ?? j.result, j.paused ? 'paused' : '', j.by, ...(j.hosts ?? []).map(h => h.pid)],
    priority: j => failed(j) || j.overdue || troubled.has(j.name) ? 2 : j.paused || ['running', 'retrying'].includes(j.result) ? 1 : 0,
  })
  const ago = t => formatAge(t) + ' ago'
  const failure = j => j.result === 'reset' ? '' : j.failure
  const next = j => {
    const left = t => formatDuration(Math.max(Date.parse(t) - shownTime(), 0))
    if (j.paused) return j.paused.until ? 'paused for ' + left(j.paused.until) : 'paused'
    if (j.retry_at) return 'retry in ' + left(j.retry_at)
    if (j.overdue) return j.covered ? 'behind' : 'overdue'
    if (j.no_host) return 'no host'
    if (!j.next) return ''
    const wait = Date.parse(j.next) - shownTime()
    return wait > 0 ? 'in ' + formatDuration(wait) : 'due'
  }
  return tableRows(jobs, j => keyed(el('tr', '',
    td('', j.name),
    td(failed(j) ? 'nobody' : j.slow || j.leftovers_killed || j.retry_at ? 'full' : '',
      el('span', 'result', resultTexts[j.result] ?? j.result), failure(j) ? ': ' : '', isolated(failure(j)),
      j.leftovers_killed ? ', but leftovers killed' : '', j.skipped ? el('span', 'soft', ', next run skipped') : '',
      j.paused?.reason ? el('div', 'soft', 'paused: ', isolated(j.paused.reason)) : ''),
    td('wide tight', j.by),
    td('tight', j.began ? ago(j.began) : ''),
    td('wide tight', j.ended ? formatDuration(Date.parse(j.ended) - Date.parse(j.began)) : ''),
    td('wide tight', j.success ? ago(j.success) : 'never'),
    td('wide tight', isolated(j.schedule), j.time_zone ? el('span', 'soft', ' ' + j.time_zone) : ''),
    td('wide', j.hosts?.length || j.no_host ? String(j.hosts?.length ?? 0) : ''),
    td(j.overdue || j.no_host ? 'full tight' : 'tight', next(j), j.covered ? el('div', 'soft', 'covered to ' + ago(j.covered)) : '')), j.name))
}

// backlogText formats the backlog of a consumer group, and marks it if it is only a bound.
function backlogText(s) {
  if (s.behind_unknown) return s.behind ? '≥\u202f' + formatNumber(s.behind) : 'unknown'
  return (s.behind_at_most ? '≤\u202f' : '') + formatNumber(s.behind)
}

function consumerRows(f) {
  const troubled = namesWithProblems(f)
  return tableRows(shortList(f.streams ?? [], {
    noun: 'consumer groups', limit: maxListedConsumers, textsOf: s => [s.group, s.name, ...[...s.stuck, ...s.postponed ?? []].map(k => k.key)],
    priority: s => troubled.has(s.group) ? 2 : s.stuck_keys ? 1 : 0,
  }), rowsOfConsumer)
}

// A reset is shown for a day, because it explains a backlog, or the absence of one.
const resetShownFor = 24 * 3600e3
const resetRows = ({ group, last_reset: r }) => r && serverNow() - Date.parse(r.time) < resetShownFor
  ? [noteRow(`${group} reset`, `${r.incomplete ? 'partly reset' : 'reset'} to message ${r.seq} by ${r.by}, ${formatAge(r.time)} ago`)] : []

// firstKeys returns the stuck or postponed keys to list. Those that match the most words of the search come first.
function firstKeys(keys) {
  const words = searchWords(), matches = k => words.filter(word => k.key.toLowerCase().includes(word)).length
  return keys.toSorted((a, b) => matches(b) - matches(a)).slice(0, maxListedStuckKeys)
}

// postponedRows lists the first postponed keys, except those that are listed as stuck, and counts them all.
function postponedRows(s) {
  const listedAsStuck = new Set(firstKeys(s.stuck).map(k => k.seq))
  const listed = firstKeys((s.postponed ?? []).filter(k => !listedAsStuck.has(k.seq)))
  const rows = listed.map(k => {
    const left = Date.parse(k.until) - shownTime()
    return noteRow(`${s.group} postponed ${k.seq}`,
      isolated(k.key), `: message ${k.seq}, postponed, ${left > 0 ? `due in ${formatDuration(left)}` : 'due now'}`)
  })
  if (s.postponed_keys > listed.length) rows.push(noteRow(`${s.group} postponed`, `${plural(s.postponed_keys, 'postponed key')} in all`))
  return rows
}

// rowsOfConsumer returns the row of a consumer group, followed by a recent reset, its stuck keys and its postponed keys.
const rowsOfConsumer = s => [
  keyed(el('tr', '',
    td('', s.group),
    td('wide', isolated(s.name)),
    td('num', backlogText(s)),
    td('num wide', formatAge(s.oldest)),
    td(s.stuck_keys ? 'num full' : 'num', String(s.stuck_keys)),
    td('num wide', formatNumber(s.skipped)),
    td(s.members || !s.behind ? 'num' : 'num full', String(s.members))), s.group),
  ...resetRows(s),
  ...firstKeys(s.stuck).map(k => noteRow(`${s.group} key ${k.key}`,
    isolated(k.key), `: message ${k.seq}`,
    k.postponed ? '' : `, ${plural(k.attempts, 'attempt')} in ${formatAge(k.since) || formatDuration(0)}`,
    k.failure ? ': ' : '', isolated(k.failure))),
  ...postponedRows(s),
]

const allLocksInterval = 5e3
let allLocksDueAt = 0

// refreshAllLocks fetches the list of all locks while it is needed, because a snapshot has only the busiest.
async function refreshAllLocks({ locks }) {
  const partial = locks.names + (locks.uncounted ?? 0) > locks.busiest.length
  if (!partial || state.pastTime || !searchWords().length && !state.expanded.has('locks')) {
    state.allLocks = null
    if (allLocksDueAt < Infinity) allLocksDueAt = 0
    return
  }
  state.allLocks ??= loading
  if (Date.now() < allLocksDueAt) return
  allLocksDueAt = Infinity // until this request has ended
  state.allLocks = await fetchPart('locks.json')
  allLocksDueAt = Date.now() + allLocksInterval
  scheduleRender()
}

// unlistedLocksNote says why locks are missing that the user has asked for, or returns nothing.
function unlistedLocksNote() {
  const all = state.allLocks
  if (all?.loading) return 'Loading the other locks'
  if (all?.reason) return `The other locks cannot be read now: ${all.reason}`
  if (all?.value.uncounted) return `${plural(all.value.uncounted, 'further lock')} cannot be listed, because there are too many`
}

function renderLocks(f) {
  refreshAllLocks(f)
  const locks = state.allLocks?.value ?? f.locks, names = locks.names + (locks.uncounted ?? 0), troubled = namesWithProblems(f)
  const listed = shortList(locks.busiest, {
    noun: 'locks', limit: maxListedLocks, textsOf: l => [l.name, ...l.holders.map(h => h.pid), ...l.next], priority: l => troubled.has(l.name),
    unlisted: searchWords().length ? 0 : names - locks.busiest.length,
  })
  const holder = h => [memberLabel(h.pid), h.revoked ? el('span', 'soft', 'revoked') : '']
  const row = l => keyed(el('tr', '',
    td('lock', isolated(l.name)),
    td('', el('span', 'seats', ...l.holders.flatMap(holder), l.limit > 1 ? el('span', 'soft', `${l.held} of ${l.limit}`) : '')),
    td('wide tight', formatAge(l.holders[0]?.since)),
    td('num', formatNumber(l.waiting)),
    td('wide', l.next.length ? memberLabel(l.next[0]) : '')), l.name)
  const note = unlistedLocksNote()
  renderTable('locks', [...tableRows(listed, row), ...(note ? [noteRow('unlisted locks', note)] : [])])
  $('lock-totals').textContent = `${formatNumber(names)} in use, ${plural(locks.waiting, 'waiter')}` +
    (names > locks.busiest.length ? `; the busiest are listed` : '')
}

// renderValues lists the sets of shared values. If the list has to be cut off, the sets come first that are closest to a limit.
function renderValues(f) {
  const { sets, uncounted, max_keys: maxKeys, bucket_bytes: used, max_bucket_bytes: room } = f.values
  const fill = set => Math.max(set.keys / maxKeys, room ? set.bytes / room : 0)
  const listed = shortList(sets, { noun: 'sets', limit: maxListedSets, textsOf: set => [set.name], priority: set => sets.length > maxListedSets ? fill(set) : 0 })
  const isFilling = set => f.problems.some(p => p.code === 'values_filling' && [p.set, ...p.also ?? []].includes(set.name))
  const rows = tableRows(listed, set => keyed(el('tr', '',
    td('', set.name),
    td(isFilling(set) ? 'num full' : 'num', `${formatNumber(set.keys)} of ${formatNumber(maxKeys)}`),
    td('num', formatNumber(set.bytes))), set.name))
  if (uncounted) rows.push(noteRow('uncounted sets', 'The keys are still being counted, so sets may be missing or out of date'))
  renderTable('sets', rows)

  const totals = uncounted ? [] : [plural(sets.length, 'set')]
  if (room) totals.push(`${Math.min(100, Math.floor(100 * used / room))}\u202f% of their room used`)
  $('value-totals').textContent = totals.join(', ')
  $('value-totals').className = f.problems.some(p => p.code === 'values_filling' && !p.set) ? 'full' : ''
}

const metaText = m => Object.entries(m.meta ?? {}).map(([key, value]) => `${key}=${value}`).join(' ')

// inboxFill returns how full an inbox is, from 0 to 1, or null if the member has sent no vitals.
function inboxFill({ vitals: v }) {
  return v ? Math.max(v.limit ? v.waiting / v.limit : 0, v.limit_bytes ? v.bytes / v.limit_bytes : 0) : null
}

function inboxCell(m) {
  const fill = inboxFill(m)
  if (m.no_inbox) return td('soft', 'none')
  if (fill === null) return td('soft', state.pastTime ? '' : m.silent ? 'no reply' : '?')
  const percent = fill >= 1 ? 100 : Math.min(99, Math.round(fill * 100))
  const meter = withProps(el('meter', ''), { min: 0, max: 100, low: 60, high: 90, optimum: 0, value: percent, ariaLabel: `inbox of ${m.pid}` })
  return td(percent >= 90 ? 'full tight' : 'tight', meter, percent === 100 ? 'full' : percent + '\u202f%')
}

// namesCell lists the first few names of a member's elections or holdings. A line breaks between two names if it can.
function namesCell(className, names) {
  const shown = names.length > maxNamesInCell ? [...names.slice(0, maxNamesInCell - 1), `and ${names.length - maxNamesInCell + 1} more`] : names
  return td(className, ...shown.flatMap((name, i) => [el('span', '', name + (i < shown.length - 1 ? ',' : '')), ' ']))
}

function memberRow(m) {
  return keyed(el('tr', '',
    td('', memberButton(m.pid, 'pid', el('span', '', m.pid))),
    namesCell('leads', m.leads),
    namesCell('holds', m.holds.map(h => `${h.group} ${h.indices.length > 15 ? h.count : formatRanges(h.indices)}`)),
    inboxCell(m),
    td('num', m.mail ? formatNumber(m.mail) : ''),
    td('wide tight', formatAge(m.since)),
    td('wide', m.host),
    td('wide meta', metaText(m))), m.pid)
}

function departureRow(d) {
  const text = (d.failed ? 'failed' : d.removed ? 'removed' : 'left') + (d.time ? ' at ' + formatTime(d.time) : '') +
    (d.replaced_by ? ', and was replaced by ' + d.replaced_by : d.reason ? ': ' + d.reason : '')
  return keyed(el('tr', 'gone',
    td('', el('span', 'pid', el('span', '', d.pid))),
    withProps(td('', text), { colSpan: 3 }),
    td('num', d.mail ? String(d.mail) : ''),
    td('wide'), td('wide', d.host), td('wide')), 'gone ' + d.pid)
}

// memberRows returns the members, and then those that have departed. In a list that has to be cut off, the members come
// first that have problems or lead. A shorter one keeps the order of the names.
function memberRows(f) {
  if (!f.members.length && !f.gone.length && !searchWords().length) {
    return [keyed(el('tr', '', td('soft', isUnread(f, 'members') ? 'The members are not known.' : 'No members.')), 'none')]
  }
  const troubled = namesWithProblems(f), long = f.members.length > maxListed && !state.expanded.has('members')
  const priority = m => (m.pid === state.selected) * 8 + (troubled.has(m.pid) || m.silent || inboxFill(m) > .6) * 4 + (m.mail > 0) * 2 + (m.leads.length > 0)
  const members = shortList(f.members, {
    noun: 'members', limit: maxListed, textsOf: m => [m.pid, m.host, metaText(m), ...m.leads, ...m.holds.map(h => h.group)],
    priority: m => long ? priority(m) : 0,
  })
  const departed = shortList(f.gone, {
    noun: 'former members', limit: maxListedDepartures, textsOf: d => [d.pid, d.host], priority: d => troubled.has(d.pid),
  })
  return [...tableRows(members, memberRow), ...tableRows(departed, departureRow)]
}
