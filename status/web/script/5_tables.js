// The tables of jobs, consumer groups, locks and members.

const maxListedStuckKeys = 5, maxListedLocks = 8, maxListedDepartures = 8

// renderTable fills a table, and hides its section if there are no rows.
function renderTable(id, rows) {
  $(id).closest('section').hidden = !rows.length
  patchChildren($(id), rows)
}

// noteRow returns a row that spans the table, for details of the row above it.
const noteRow = (key, ...children) => keyed(el('tr', 'below', withProps(td('meta', ...children), { colSpan: 8 })), key)

const resultTexts = { 'ok': 'succeeded', 'given up': 'abandoned' }

function jobRows(f) {
  const failed = j => ['failed', 'given up', 'missed'].includes(j.result)
  const hasProblem = j => failed(j) || j.overdue === true || f.problems.some(p => p.election === j.name)
  const ago = t => formatAge(t) + ' ago'
  const next = j => {
    if (j.overdue) return 'overdue'
    if (j.no_host) return 'no host'
    if (!j.next) return ''
    const wait = Date.parse(j.next) - serverNow()
    return wait > 0 ? 'in ' + formatDuration(wait) : 'due'
  }
  return f.jobs.toSorted((a, b) => hasProblem(b) - hasProblem(a)).map(j => keyed(el('tr', '',
    td('', j.name),
    td(failed(j) ? 'nobody' : j.slow ? 'full' : '', resultTexts[j.result] ?? j.result, j.failure ? ': ' : '', isolated(j.failure)),
    td('wide tight', j.by),
    td('tight', j.began ? ago(j.began) : ''),
    td('wide tight', j.ended ? formatDuration(Date.parse(j.ended) - Date.parse(j.began)) : ''),
    td('wide tight', j.success ? ago(j.success) : 'never'),
    td('wide tight', isolated(j.schedule), j.time_zone ? el('span', 'soft', ' ' + j.time_zone) : ''),
    td('wide', j.hosts?.length || j.no_host ? String(j.hosts?.length ?? 0) : ''),
    td(j.overdue || j.no_host ? 'full tight' : 'tight', next(j))), j.name))
}

// backlogText formats the backlog of a consumer group, and marks it if it is only a bound.
function backlogText(s) {
  if (s.behind_unknown) return s.behind ? '≥\u202f' + formatNumber(s.behind) : 'unknown'
  return (s.behind_at_most ? '≤\u202f' : '') + formatNumber(s.behind)
}

// consumerRows returns a row for each consumer group, followed by its stuck keys.
const consumerRows = f => (f.streams ?? []).flatMap(s => [
  keyed(el('tr', '',
    td('', s.group),
    td('wide', isolated(s.name)),
    td('num', backlogText(s)),
    td('num wide', formatAge(s.oldest)),
    td(s.stuck_keys ? 'num full' : 'num', String(s.stuck_keys)),
    td('num wide', formatNumber(s.skipped)),
    td(s.members || !s.behind ? 'num' : 'num full', String(s.members))), s.group),
  ...s.stuck.slice(0, maxListedStuckKeys).map(k => noteRow(`${s.group} key ${k.key}`,
    isolated(k.key), `: message ${k.seq}, ${plural(k.attempts, 'attempt')} in ${formatAge(k.since) || formatDuration(0)}`,
    k.failure ? ': ' : '', isolated(k.failure))),
])

function renderLocks({ locks }) {
  const listed = locks.busiest.slice(0, maxListedLocks), names = locks.names + (locks.uncounted ?? 0)
  const row = l => keyed(el('tr', '',
    td('lock', withProps(isolated(l.name), { title: escapeControls(l.name) })),
    td('', el('span', 'seats', ...l.holders.map(h => memberLabel(h.pid)), l.limit > 1 ? el('span', 'soft', `${l.held} of ${l.limit}`) : '')),
    td('wide tight', formatAge(l.holders[0]?.since)),
    td('num', formatNumber(l.waiting)),
    td('wide', l.next.length ? memberLabel(l.next[0]) : '')), l.name)
  renderTable('locks', listed.map(row))
  $('lock-totals').textContent = `${formatNumber(names)} in use, ${plural(locks.waiting, 'waiter')}` +
    (names > listed.length ? `; the ${listed.length} busiest are listed` : '')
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

function memberRow(m) {
  const holdings = m.holds.map((h, i) =>
    el('span', '', `${h.group} ${h.indices.length > 15 ? h.count : formatRanges(h.indices)}${i < m.holds.length - 1 ? ',' : ''} `))
  return keyed(el('tr', '',
    td('', memberButton(m.pid, 'pid', el('span', '', m.pid))),
    td('leads', m.leads.join(', ')),
    td('holds', ...holdings),
    inboxCell(m),
    td('num', m.mail ? formatNumber(m.mail) : ''),
    td('wide tight', formatAge(m.since)),
    td('wide', m.host),
    td('wide meta', metaText(m))), m.pid)
}

function departureRow(d) {
  const text = (d.failed ? 'failed' : 'left') + (d.time ? ' at ' + formatTime(d.time) : '') +
    (d.replaced_by ? ', and was replaced by ' + d.replaced_by : d.reason ? ': ' + d.reason : '')
  return keyed(el('tr', 'gone',
    td('', el('span', 'pid', el('span', '', d.pid))),
    withProps(td('', text), { colSpan: 3 }),
    td('num', d.mail ? String(d.mail) : ''),
    td('wide'), td('wide', d.host), td('wide')), 'gone ' + d.pid)
}

// memberRows returns the members that match the search, and then those that have departed. A long list is cut off, with
// the members first that have problems or lead.
function memberRows(f) {
  const words = $('find').value.toLowerCase().split(/\s+/).filter(Boolean)
  const matches = (...texts) => words.every(word => texts.some(text => text?.toLowerCase().includes(word)))
  const members = f.members.filter(m => !words.length || matches(m.pid, m.host, metaText(m), ...m.leads, ...m.holds.map(h => h.group)))
  const departed = f.gone.filter(d => matches(d.pid, d.host))
  $('find').hidden = f.members.length <= 12
  if (!members.length && !departed.length) return [keyed(el('tr', '', td('soft', words.length ? 'No member matches the search.' : 'No members.')), 'none')]

  const priority = m => (m.pid === state.selected) * 8 + (m.silent || inboxFill(m) > .6) * 4 + (m.mail > 0) * 2 + (m.leads.length > 0)
  if (members.length > maxListed && !state.allMembers) members.sort((a, b) => priority(b) - priority(a))
  const truncated = (list, limit, row, id, noun) => {
    if (state.allMembers || list.length <= limit) return list.map(row)
    const button = linkButton(id, `Show ${list.length - limit} more ${noun}`)
    return [...list.slice(0, limit).map(row), keyed(el('tr', '', withProps(td('', button), { colSpan: 8 })), id)]
  }
  return [
    ...truncated(members, maxListed, memberRow, 'everybody', 'members'),
    ...truncated(departed, maxListedDepartures, departureRow, 'everybody-gone', 'former members'),
  ]
}
