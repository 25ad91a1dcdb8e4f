// Fetching the parts that the server does not send by itself, and going back in time.

// fetchTimeout is longer than the server takes to give up on NATS, so it ends only requests to a frozen server.
const fetchTimeout = 10e3

// fetchPart returns a part with the JSON at a path, or with the reason why that is not available.
async function fetchPart(path) {
  try {
    const response = await fetch(path, { signal: AbortSignal.timeout(fetchTimeout) })
    if (response.ok) return { value: await response.json() }
    // A proxy's error is a whole page of HTML, and its 404 says nothing about the history.
    const isOurs = response.headers.get('Content-Type')?.startsWith('text/plain')
    if (!isOurs) return { reason: `the dashboard’s server has responded with status ${response.status}` }
    return { reason: (await response.text()).trim(), notRecorded: response.status === 404 }
  } catch {
    return { reason: 'the dashboard’s server does not respond' }
  }
}

// loadingDelay is how long the page keeps its last moment, with that moment's time, while it waits for the next.
// Without it, the page would flicker during a drag.
const loadingDelay = 200
const pastRetryDelay = 2e3

let wantedTime = null // where the slider is; null for the live view
let dragging = false // a pointer holds the slider
let loadingPast = false, pastRetryTimer = 0

// rewindTo shows the state at an offset from the end of the timeline, in negative seconds. 0 returns to the live view.
function rewindTo(seconds) {
  if (!wantedTime) state.timelineEnd = serverNow()
  wantedTime = seconds < 0 ? state.timelineEnd + seconds * 1000 : null
  slider.value = seconds
  if (wantedTime) loadPast()
  else showPast(null, null)
}

// keepTimelineAt scrolls the timeline back to where it was in the window, because the past has fewer sections than the
// present. Where the page has become too short for that, it adds space below or above.
function keepTimelineAt(top) {
  const shift = () => $('timeline').getBoundingClientRect().top - top
  const wantedScroll = shift() + scrollY
  if (wantedScroll < 0) $('moment').style.minHeight = $('moment').offsetHeight - wantedScroll + 'px'
  document.body.style.minHeight = wantedScroll + innerHeight + 'px'
  scrollBy(0, shift())
}

// removeAddedSpace undoes keepTimelineAt.
function removeAddedSpace() {
  $('moment').style.minHeight = ''
  document.body.style.minHeight = ''
}

// showPast changes the shown moment together with its data.
function showPast(time, part) {
  state.pastTime = time
  state.past = part
  scheduleRender()
}

// loadPast fetches the state at wantedTime, and retries while that is not available. Only one request is in flight; if
// the slider has moved meanwhile, the next request is for its latest position.
async function loadPast() {
  if (loadingPast) return
  loadingPast = true
  clearTimeout(pastRetryTimer)

  for (let at = null; wantedTime && wantedTime !== at;) {
    at = wantedTime
    const slow = setInterval(showLoading, loadingDelay)
    const part = at < state.history.from ? { notRecorded: true } : await fetchPart('status.json?at=' + encodeURIComponent(new Date(at).toISOString()))
    clearInterval(slow)
    if (wantedTime) showPast(at, part)
  }

  loadingPast = false
  if (wantedTime && !state.past.value) pastRetryTimer = setTimeout(loadPast, pastRetryDelay)
}

// showLoading stops showing a moment that the slider has left.
function showLoading() {
  if (wantedTime && wantedTime !== state.pastTime) showPast(wantedTime, loading)
}
