package election

import "slices"

// storePriorities stores the priorities of the sorted candidates in the claim, so that lower ones
// wait for them after this term. The caller holds q.mu.
func (q *candidateQueue) storePriorities(order []*candidate) {
	var priorities []int
	for _, c := range order {
		departed := c.wasListed && !c.missingSince.IsZero()
		if !departed {
			priorities = append(priorities, c.priority)
		}
	}
	q.term.grant.SetWaitingPriorities(priorities)

	if !q.followsMembers && slices.ContainsFunc(priorities, func(p int) bool { return p != 0 }) {
		q.followsMembers = true
		exit := q.router.host.Session.Enter() // Leave waits for the goroutine, which ends with the term
		go func() {
			defer exit()
			q.followMembers()
		}()
	}
}

// followMembers updates the stored priorities with each view of the members, until the term ends.
// A candidate that crashes does not withdraw, and the next succession would wait for it.
func (q *candidateQueue) followMembers() {
	for {
		_, changed := q.router.host.Members.View()
		q.mu.Lock()
		q.prune()
		q.storePriorities(q.sorted())
		q.mu.Unlock()

		select {
		case <-changed:
		case <-q.term.grant.Context().Done():
			return
		}
	}
}
