package kv

import "errors"

// AccountLacksJetStream reports whether err is the case of [ErrNoJetStream] in which the server has JetStream, but not for
// this account.
func AccountLacksJetStream(err error) bool {
	e, ok := errors.AsType[*apiError](err)
	return ok && e.ErrCode == codeNotEnabledForAcc
}
