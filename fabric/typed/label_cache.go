package typed

import (
	"reflect"
	"sync"
)

// builtinLabels has a *labelPair for each reflect.Type that was sent or decoded. Otherwise each
// message would build and hash the name of its type.
var builtinLabels sync.Map

// A labelPair has the labels of one type. A label is empty if its codec cannot encode the type.
type labelPair struct{ raw, json string }

// labelOf returns the Type of a message with a t in the codec c, or "" if c cannot encode a t.
func labelOf(c Codec, t reflect.Type) string {
	switch c.(type) {
	case Raw:
		return builtinLabelsOf(t).raw
	case JSON:
		return builtinLabelsOf(t).json
	}
	return computeLabel(c, t)
}

func builtinLabelsOf(t reflect.Type) *labelPair {
	if labels, ok := builtinLabels.Load(t); ok {
		return labels.(*labelPair)
	}
	labels := &labelPair{raw: computeLabel(Raw{}, t), json: computeLabel(JSON{}, t)}
	builtinLabels.Store(t, labels)
	return labels
}

func computeLabel(c Codec, t reflect.Type) string {
	name, ok := c.TypeName(t)
	if !ok {
		return ""
	}
	return Label(c, name)
}
