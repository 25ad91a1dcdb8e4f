package main

import (
	"maps"
	"slices"
	"sync"
)

// A clientSet has the clients that are connected to this replica.
type clientSet struct {
	mu     sync.Mutex                 // guards byUser
	byUser map[string][]chan struct{} // a user has one channel for each connection
}

// add registers a client until the caller calls remove. The channel says that the history has news.
func (s *clientSet) add(user string) (news <-chan struct{}, remove func()) {
	client := make(chan struct{}, 1) // when it is full, the client will read the history anyway
	s.mu.Lock()
	defer s.mu.Unlock()
	s.byUser[user] = append(s.byUser[user], client)

	return client, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.byUser[user] = slices.DeleteFunc(s.byUser[user], func(c chan struct{}) bool { return c == client })
		if len(s.byUser[user]) == 0 {
			delete(s.byUser, user)
		}
	}
}

// wake tells the clients of user that there is news, or all clients if user is empty.
func (s *clientSet) wake(user string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	clients := s.byUser[user]
	if user == "" {
		clients = slices.Concat(slices.Collect(maps.Values(s.byUser))...)
	}
	for _, client := range clients {
		select {
		case client <- struct{}{}:
		default:
		}
	}
}

func (s *clientSet) users() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.AppendSeq([]string{}, maps.Keys(s.byUser))
}
