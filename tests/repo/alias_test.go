package repo

import (
	"github.com/natsfabric/natsfabric/balance"
	"github.com/natsfabric/natsfabric/consume"
	"github.com/natsfabric/natsfabric/election"
	"github.com/natsfabric/natsfabric/fabric"
)

// Some exported names are aliases of types in internal packages. .ci/api checks only the names, so these
// declarations make the compiler check that the fields and methods still exist.
var (
	_ error = &fabric.NameError{Field: "", Name: "", Reason: ""}
	_ error = &election.NameError{Field: "", Name: "", Reason: ""}
	_ error = &balance.NameError{Field: "", Name: "", Reason: ""}
	_ error = &consume.NameError{Field: "", Name: "", Reason: ""}
	_ error = &fabric.ForeignRecordError{Key: ""}

	_ interface{ Unwrap() error } = &fabric.ForeignRecordError{}
	_ interface{ Unwrap() error } = &fabric.PermissionError{Op: "", Subject: ""}
	_ interface{ Unwrap() error } = &fabric.BucketConfigError{Bucket: "", Field: "", Want: any(nil), Got: any(nil)}
)
