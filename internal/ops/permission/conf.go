package permission

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/internal/kv"
	"github.com/natsfabric/natsfabric/internal/names"
)

// A Layout says how the processes of a fabric are divided among NATS accounts.
type Layout string

const (
	// Shared uses one account. A process can direct JetStream's replies to any subject in it.
	Shared Layout = "shared"
	// Split uses one account for messages and another for the bucket. Each process has two connections.
	Split Layout = "split"
	// Isolated is like Split, but each process has its own account for the bucket. That account imports
	// only the subjects that the process may write.
	Isolated Layout = "isolated"
	// None is like Shared, but creates no account. Its users are in the server's global account,
	// which has the data of a fabric that has run without accounts.
	None Layout = "none"
)

// Layouts lists the layouts that create accounts.
var Layouts = []Layout{Shared, Split, Isolated}

// Names of the accounts.
const (
	AccountShared  = "FABRIC"
	AccountMessage = "FABRIC_MSG"
	AccountControl = "FABRIC_CTL"
)

// controlSuffix ends the name of the user with which a process accesses the bucket.
const controlSuffix = ".ctl"

// A User is one process with its credentials.
type User struct {
	Config fabric.Config // Cluster, Env, PID, Domain
	Scope  fabric.Scope
	// Credential is the password as the configuration file needs it: a variable such as $NAME, or a quoted
	// string. NKey is a public key, and takes precedence if it is set.
	Credential string
	NKey       string
}

// Accounts returns the accounts block of a server configuration for the users. In every layout, a process's
// user name is its PID. With separate accounts, its name in the bucket's account is <pid>.ctl, so no PID
// may end with that suffix. For [None], it returns an authorization block instead.
func Accounts(layout Layout, users []User) (string, error) {
	w := &confWriter{}
	list := make([]fabric.Permissions, len(users))
	separate := layout == Split || layout == Isolated
	for i, u := range users {
		if u.NKey != "" && separate {
			return "", fmt.Errorf("PID %s: one key cannot be in two accounts", u.Config.PID)
		}
		if separate && strings.HasSuffix(string(u.Config.PID), controlSuffix) {
			return "", fmt.Errorf("PID %s: the suffix %s is reserved for the users of the bucket's account", u.Config.PID, controlSuffix)
		}
		var err error
		list[i], err = u.Config.Permissions(u.Scope)
		if err != nil {
			return "", err
		}
	}

	if layout == None {
		w.open("authorization {")
		w.users(users, "", func(i int) fabric.Subjects { return list[i].All() })
		w.close()
		return w.String(), nil
	}

	w.open("accounts {")
	switch layout {
	case Shared:
		w.open(AccountShared + " {")
		w.line("jetstream: enabled")
		w.users(users, "", func(i int) fabric.Subjects { return list[i].All() })
		w.close()
	case Split:
		w.messageAccount(users, list)
		w.open(AccountControl + " {")
		w.line("jetstream: enabled")
		w.users(users, controlSuffix, func(i int) fabric.Subjects { return list[i].Control })
		w.close()
	case Isolated:
		w.messageAccount(users, list)
		w.open(AccountControl + " {")
		w.line("jetstream: enabled")
		w.exports(users, list)
		w.close()
		for i := range users {
			w.isolatedAccount(users[i], list[i])
		}
	default:
		return "", fmt.Errorf("layout %q: choose one of %v", layout, Layouts)
	}
	w.close()
	return w.String(), nil
}

// Entry returns the entry of one process in a list of users, for one account.
func Entry(u User) (string, error) {
	p, err := u.Config.Permissions(u.Scope)
	if err != nil {
		return "", err
	}
	w := &confWriter{}
	w.user(u, "", p.All())
	return w.String(), nil
}

// A confWriter writes the indented blocks of a server configuration.
type confWriter struct {
	strings.Builder
	depth int
}

func (w *confWriter) line(format string, args ...any) {
	w.WriteString(strings.Repeat("  ", w.depth))
	fmt.Fprintf(w, format, args...)
	w.WriteByte('\n')
}

func (w *confWriter) open(text string) { w.line("%s", text); w.depth++ }
func (w *confWriter) close()           { w.depth--; w.line("}") }
func (w *confWriter) closeList()       { w.depth--; w.line("]") }

func (w *confWriter) messageAccount(users []User, list []fabric.Permissions) {
	w.open(AccountMessage + " {")
	w.users(users, "", func(i int) fabric.Subjects { return list[i].Messages })
	w.close()
}

func (w *confWriter) users(users []User, suffix string, of func(int) fabric.Subjects) {
	w.open("users: [")
	for i, u := range users {
		w.user(u, suffix, of(i))
	}
	w.closeList()
}

func (w *confWriter) user(u User, suffix string, s fabric.Subjects) {
	w.open("{")
	if u.NKey != "" {
		w.line("nkey: %s", u.NKey)
	} else {
		w.line("user: %q", string(u.Config.PID)+suffix)
		note := ""
		if name, variable := strings.CutPrefix(u.Credential, "$"); variable {
			// nats-server parses the value of a variable like its configuration, so a password of digits
			// would be a number.
			note = fmt.Sprintf("  # of digits only? quote it: %s='\"123\"' nats-server ...", name)
		}
		w.line("password: %s%s", u.Credential, note)
	}
	w.open("permissions: {")
	w.allow("publish", s.Publish)
	w.allow("subscribe", s.Subscribe)
	w.close()
	w.close()
}

func (w *confWriter) allow(what string, subjects []string) {
	w.open(what + ": { allow: [")
	for _, s := range subjects {
		w.line("%s", strconv.Quote(s))
	}
	w.depth--
	w.line("] }")
}

// exports writes the exports of the bucket's account. Each subject can be imported only by the accounts of
// the processes that may use it.
func (w *confWriter) exports(users []User, list []fabric.Permissions) {
	allowed := map[string][]string{} // for each subject, the accounts that may import it
	var services, streams []string   // in order of first use
	many := map[string]bool{}        // services that send several replies
	note := func(order *[]string, key, account string) {
		if allowed[key] == nil {
			*order = append(*order, key)
		}
		allowed[key] = append(allowed[key], account)
	}
	for i, u := range users {
		for _, s := range list[i].Control.Publish {
			note(&services, s, accountName(u))
		}
		note(&streams, list[i].Feed, accountName(u))
		many[list[i].History] = true
	}
	w.open("exports: [")
	for _, s := range services {
		response := ""
		if many[s] || kv.HasManyReplies(s) {
			response = "response: stream, "
		}
		w.line("{ service: %q, %saccounts: [%s] }", s, response, strings.Join(allowed[s], ", "))
	}
	for _, s := range streams {
		w.line("{ stream: %q, accounts: [%s] }", s, strings.Join(allowed[s], ", "))
	}
	w.closeList()
}

// isolatedAccount writes the account of one process, which imports exactly the subjects that the process
// may publish to. So a reply that the process directs to another subject either stays in this account or
// follows one of these imports.
func (w *confWriter) isolatedAccount(u User, p fabric.Permissions) {
	w.open(accountName(u) + " {")
	w.open("imports: [")
	// Permissions may overlap, but the server forwards a message once for each import that matches
	// it. A cluster then refuses the second copy of a guarded write before it confirms the first.
	for _, s := range names.DropCovered(p.Control.Publish) {
		w.line("{ service: { account: %s, subject: %q } }", AccountControl, s)
	}
	w.line("{ stream: { account: %s, subject: %q } }", AccountControl, p.Feed)
	w.closeList()
	w.users([]User{u}, controlSuffix, func(int) fabric.Subjects { return p.Control })
	w.close()
}

// accountName returns the name of the account of one process.
func accountName(u User) string {
	return strconv.Quote(AccountControl + "_" + names.WritePID(string(u.Config.PID)))
}
