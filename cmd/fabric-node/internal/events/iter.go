package events

import (
	"errors"
	"iter"
)

// First returns the first value for which wanted returns true.
func First[T any](values iter.Seq2[T, error], wanted func(T) bool) (T, error) {
	var zero T
	for v, err := range values {
		if err != nil {
			return zero, err
		}
		if wanted(v) {
			return v, nil
		}
	}
	return zero, errors.New("the iteration ended")
}
