// Package roster keeps a numbered list of members that is the same for everyone who follows it: the members
// of a fabric, or the members of a balance group.
//
// Members do not hear of each other's renewals. One member, the coordinator, holds the roster's claim. Only
// the coordinator follows who is here. It writes the result, the [View], to one key, and announces each new
// view to the others in a small message.
//
//	census --> coordinator --(guarded write)--> v.<roster>
//	                 |                             ^
//	                 +--(announcement)--> follower-+ reads on a gap
//
// # Guarantees
//
// Views have consecutive epochs. Each view is written under the revision of the view before, and has the
// token of its coordinator's claim. It never follows a view with a higher token, so a coordinator that was
// replaced cannot write once its successor has. So views form one chain even while two members coordinate, and a
// coordinator may be replaced on evidence: see depose.go. All who have seen an epoch have seen the same members in it.
// Followers may be behind. Without a coordinator, they keep the last view that they have.
//
// # Timing
//
// Changes are collected. A view is written when nothing has changed for the quiet time, or when the first
// change has waited for the ceiling. After a calm time, a change is written almost at once. A beacon
// repeats the newest epoch, so that followers notice a missed announcement. It comes within 5 s after a
// change, and then every 5 s. With many members it comes less often: every 10 ms for each member, up to 20
// s.
package roster
