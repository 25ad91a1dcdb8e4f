// The headline, the list of problems and the totals.

const maxListedProblems = 8, maxListedConsequences = 6

// problemText capitalizes the text of a problem, unless it begins with a name.
const problemText = p => [p.pid, p.election, p.group].includes(p.text.split(' ')[0]) ? p.text : capitalize(p.text)
const capitalize = text => text.replace(/^./, c => c.toUpperCase())

// rootCauses returns the problems that are not consequences of another, each with a list of its consequences.
function rootCauses(f) {
  const causes = []
  for (const p of f.problems) {
    if (p.follows && causes.length) causes.at(-1).consequences.push(p)
    else causes.push({ ...p, consequences: [] })
  }
  return causes
}

// commandLine renders a command so that a line never breaks inside a word, or between a flag and its value.
function commandLine(command) {
  const chunks = command.match(/-\S+ (?!-)\S+|\S+| +/g)
  return el('code', '', ...chunks.map(chunk => chunk.startsWith(' ') ? chunk : el('span', '', chunk)))
}

// fixParts splits a fix into its sentence and the command that may follow.
function fixParts(fix) {
  const at = fix.indexOf('fabric-node ')
  if (at < 0) return [el('span', '', capitalize(fix) + '.')]
  return [el('span', '', capitalize(fix.slice(0, at))), commandLine(fix.slice(at))]
}

// problemDetails returns the consequences of a problem, its fix, and the command that shows more.
function problemDetails(p) {
  const details = [], hidden = p.consequences.length - maxListedConsequences
  if (p.consequences.length) {
    const items = p.consequences.slice(0, maxListedConsequences).map(c => el('li', '', problemText(c)))
    details.push(el('ul', 'so', ...items, hidden > 0 ? el('li', '', `and ${hidden} more`) : ''))
  }
  if (p.fix) details.push(el('p', 'fix', ...fixParts(p.fix)))
  if (p.next) details.push(el('p', 'fix soft', el('span', '', 'Details:'), commandLine(p.next)))
  return details
}

// outageTexts says which process cannot reach NATS, and what follows if the members cannot reach it either.
function outageTexts(f) {
  const who = f?.members.some(m => m.pid === state.outage.pid) ? state.outage.pid : 'The dashboard’s server'
  const expiry = Date.parse(state.outage.since) + (f?.coordinator.lease_ms ?? 5000)
  const verb = serverNow() < expiry ? 'expire' : 'expired'
  const effect = f && serviceElections(f).some(e => e.pid) ? ', which leaves every election without a leader' : ''
  return [`${who} has not reached NATS`, `If the members cannot reach NATS either, their leases ${verb} by ${formatTime(expiry, true)}${effect}.`]
}

const neverJoined = f => !f.epoch && !f.elections.length && !f.jobs.length && !f.locks.names && !f.values.sets.length && !f.values.uncounted
const mistypedHint = 'If you expected members, check the names of the fabric and the environment.'

// liveHeadline summarizes the problems. Nothing else decides it, so that it always agrees with status and doctor.
// It returns the headline's text and style, the details to show below it, and the problems that remain to be listed.
function liveHeadline(f, causes) {
  const [first, ...rest] = causes
  if (first?.severity === 'critical' || causes.length === 1) {
    const style = first.severity === 'critical' ? 'is-bad' : 'is-warn'
    return { text: problemText(first), style, details: problemDetails(first), listed: rest }
  }
  if (first) return { text: `${causes.length} problems need attention`, style: 'is-warn', listed: causes }
  if (f.unread?.length) return { text: 'Part of the status is unavailable', style: 'is-empty', listed: [] }
  if (neverJoined(f)) return { text: `No member has ever joined ${f.cluster}/${f.env}`, style: 'is-empty', details: [mistypedHint], listed: [] }
  if (!f.members.length && !f.jobs.length) return { text: 'No problems', style: 'is-empty', listed: [] }
  return { text: 'All is well', style: 'is-well', listed: [] }
}

// currentHeadline is liveHeadline, except while the data is stale. freshness is the text in the corner.
function currentHeadline(f, causes) {
  const cause = !state.disconnectedAt && state.outage?.problem
  if (cause) return { text: cause.text, style: 'is-away', details: problemDetails({ ...cause, consequences: [] }), listed: causes, freshness: `as of ${formatTime(f.time, true)}` }
  if (staleSince()) {
    const [text, note] = state.disconnectedAt ? ['The dashboard’s server has not responded', 'The fabric itself may be healthy.'] : outageTexts(f)
    const duration = ' for ' + formatDuration(serverNow() - staleSince())
    return { text, duration, style: 'is-away', details: [note], listed: causes, freshness: `as of ${formatTime(f.time, true)}` }
  }
  return { ...liveHeadline(f, causes), freshness: `live, ${formatTime(serverNow(), true)}` }
}

// pastHeadline says what is known of the past moment. If the present needs attention, it also repeats its headline.
function pastHeadline(current) {
  const at = formatTime(state.pastTime, true), { value, reason, notRecorded } = state.past
  const needsAttention = ['is-bad', 'is-warn', 'is-away'].includes(current.style)
  const details = [needsAttention ? el('p', current.style === 'is-warn' ? 'full' : 'nobody', `Now: ${current.text}`) : '']
  const past = { style: 'is-then', details, listed: [], freshness: 'not live' }
  if (value) return { ...past, text: `As it was at ${at}`, listed: rootCauses(value) }
  if (notRecorded) return { ...past, text: `No history for ${at}` }
  if (reason) return { ...past, text: `The state at ${at} cannot be read now`, details: [el('p', '', capitalize(reason) + '.'), ...details] }
  return { ...past, text: `Loading ${at}` }
}

// unbrokenWords keeps a line from breaking at a hyphen, after which "cron-1 2s ago" would read like 12 s.
const unbrokenWords = text => text.split(/( )/).map(word => word.includes('-') ? el('span', 'word', word) : word)

// unreadItems names the parts of f that are not available, in one item for each reason.
function unreadItems(f) {
  const unread = f?.unread ?? []
  return [...new Set(unread.map(u => u.reason))].map(reason => {
    const parts = formatList(unread.filter(u => u.reason === reason).map(u => u.part))
    return keyed(el('li', 'plain soft', `Cannot show the ${parts}: ${reason}`), 'unread ' + parts)
  })
}

// renderTab sets the tab's title and icon. A hidden tab gets no updates, so it turns neutral.
function renderTab(f, style) {
  const problems = rootCauses(f).length
  const prefix = document.hidden ? '(paused) ' : style === 'is-away' ? '(offline) ' : problems ? `(${problems}) ` : ''
  document.title = prefix + f.cluster
  renderTabIcon(document.hidden ? 'is-empty' : style)
}

function renderTabIcon(style) {
  const color = { 'is-well': '%2316a06a', 'is-warn': '%23e0a030', 'is-bad': '%23d84040' }[style] ?? '%23888'
  const icon = `data:image/svg+xml,<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 8 8'><circle cx='4' cy='4' r='3' fill='${color}'/></svg>`
  if ($('icon').getAttribute('href') !== icon) $('icon').href = icon
}

// renderProblems renders the header for the shown moment. The tab's title and icon are always about the present.
function renderProblems() {
  const f = state.current, causes = rootCauses(f), current = currentHeadline(f, causes)
  renderTab(f, current.style)

  const { text, duration = '', style, details, listed, freshness } = state.pastTime ? pastHeadline(current) : current
  const selectedIsShown = shownFabric()?.members.some(m => m.pid === state.selected)
  document.body.className = style + (selectedIsShown ? ' chosen' : '')
  $('fabric').textContent = f.cluster
  $('env').textContent = f.env
  $('beat').textContent = freshness
  $('past-bar').hidden = !state.pastTime
  $('past-time').textContent = state.pastTime ? `Showing the past: ${formatTime(state.pastTime, true)}` : ''
  // The duration changes every second, so it is hidden from screen readers.
  patchChildren($('headline'), [el('span', '', ...unbrokenWords(text)), ...(duration ? [ariaHidden(el('span', '', duration))] : [])])
  $('headline').className = text.length + duration.length > 40 ? 'long' : ''

  const items = details ? [keyed(el('li', 'plain', ...details), 'details ' + style)] : []
  const expanded = state.expanded.has('problems'), further = listed.length - maxListedProblems
  for (const p of expanded ? listed : listed.slice(0, maxListedProblems)) {
    items.push(el('li', p.severity, el('div', '', el('p', '', problemText(p)), ...problemDetails(p))))
  }
  if (further > 0) {
    const button = listButton('problems', expanded ? 'Show fewer problems' : `Show ${plural(further, 'more problem')}`)
    items.push(keyed(el('li', 'plain', button), 'more'))
  }
  patchChildren($('problems'), [...items, ...unreadItems(shownFabric())])
}

function renderTotals(f) {
  const totals = [], add = (value, label) => totals.push(keyed(el('div', '', el('dt', '', label), el('dd', '', value)), label))
  const count = (n, one, many = one + 's') => add(formatNumber(n), n === 1 ? one : many)
  const ratio = (n, of, label) => add(`${formatNumber(n)} of ${formatNumber(of)}`, label)

  if (!isUnread(f, 'members')) count(f.members.length, 'member')
  const elections = serviceElections(f).filter(needsLeader)
  if (elections.length) ratio(elections.filter(e => e.pid).length, elections.length, 'leaders elected')
  if (f.jobs.length) count(f.jobs.length, 'job')
  const groups = f.groups.filter(g => g.total)
  if (groups.length) ratio(groups.filter(g => g.held === g.total).length, groups.length, 'groups fully assigned')
  if (f.mail.length && !isUnread(f, 'mail')) {
    count(f.mail.reduce((n, m) => n + m.waiting, 0), 'durable message waiting', 'durable messages waiting')
  }
  if (f.dead_letters) count(f.dead_letters, 'dead letter')
  patchChildren($('sums'), totals)
}
