package kv

import (
	"fmt"
	"time"
)

// A SecondBucketError reports that a member of the fabric uses a bucket in another JetStream than this process.
// Both buckets would grant the same PIDs, elections and locks.
type SecondBucketError struct {
	Own, Other BucketUser // Own.Bucket need not exist
	// DeleteCommand deletes the fabric in the JetStream that the context CONTEXT leads to. It does not name the server of
	// this process, where it might delete the bucket that is to be kept.
	DeleteCommand string
}

// A BucketUser is a bucket and one of its members.
type BucketUser struct {
	Bucket Identity
	PID    string // empty if no member is known
}

// domainSetting says where users set the JetStream domain.
const domainSetting = "Config.Domain, or jetstream_domain in the NATS context"

// byAge returns both sides, starting with the younger bucket. The times come from two clocks, so this is only advice.
func (e *SecondBucketError) byAge() (younger, older BucketUser) {
	if e.Own.Bucket.Created.After(e.Other.Bucket.Created) {
		return e.Own, e.Other
	}
	return e.Other, e.Own
}

// Problem is the first part of the error's text.
func (e *SecondBucketError) Problem() string {
	if !e.Own.Bucket.Exists() {
		return fmt.Sprintf("%s uses a bucket in %s, and this process would create another, so each side would elect its own leaders", e.Other.user(), e.Other.place())
	}
	younger, older := e.byAge()
	return fmt.Sprintf("the fabric has two buckets, and each elects its own leaders: the younger one (%s) is used by %s, and the older one (%s) by %s",
		younger.origin(), younger.user(), older.origin(), older.user())
}

// Fix is the second part of the error's text.
func (e *SecondBucketError) Fix() string {
	fix := "give all processes the domain of one JetStream (" + domainSetting + ")"
	if !e.Own.Bucket.Exists() {
		return fix
	}
	younger, _ := e.byAge()
	where := younger.place()
	if younger.Bucket.Domain == "" {
		where = "the server of " + younger.user()
	}
	return fmt.Sprintf("%s; to remove the younger bucket with all its data, stop the processes that use it, and run this with a NATS context for %s: %s", fix, where, e.DeleteCommand)
}

func (e *SecondBucketError) Error() string { return e.Problem() + "; " + e.Fix() }

func (u BucketUser) user() string {
	if u.PID == "" {
		return "this process"
	}
	return "member " + u.PID
}

func (u BucketUser) place() string {
	if u.Bucket.Domain == "" {
		return "a JetStream without a domain"
	}
	return fmt.Sprintf("the JetStream domain %q", u.Bucket.Domain)
}

func (u BucketUser) origin() string {
	origin := "created " + u.Bucket.Created.UTC().Format(time.RFC3339)
	if u.Bucket.Domain != "" {
		origin += fmt.Sprintf(" in the JetStream domain %q", u.Bucket.Domain)
	}
	return origin
}
