package consumerecord

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"strings"
)

// A Shape describes the JSON of a state's type, or of a part of that type. The zero value describes
// a string, a number or a boolean.
//
// Each shape that a group has used is stored once, beside the states. So the order of the stream is
// the order of the program's releases, and a rollback does not change which shape is the newest.
type Shape struct {
	Fields   map[string]*Shape `json:"fields,omitempty"`   // of a struct, by their names in JSON
	Elements *Shape            `json:"elements,omitempty"` // of a list or a map
	// Nullable means that only null is zero, as for a pointer.
	Nullable bool `json:"nullable,omitempty"`
	// Open means that the value can have further fields, as an interface or a marshaler can.
	Open bool `json:"open,omitempty"`
	// Up is set where a type contains itself. The shape so many levels above has the content.
	Up int `json:"up,omitempty"`
}

// AllShapes returns a pattern for the subjects of all shapes. progress is the group's prefix.
func AllShapes(progress string) string { return progress + ".shape.*" }

// Encode returns the subject and the data of the record. Equal shapes have equal subjects.
func (s *Shape) Encode(progress string) (subject string, data []byte) {
	data, _ = json.Marshal(s) // it cannot fail, and it sorts the fields
	return fmt.Sprintf("%s.shape.%.16x", progress, sha256.Sum256(data)), data
}

// ParseShape decodes a stored shape. ok is false if data is not a valid one.
func ParseShape(data []byte) (s *Shape, ok bool) {
	if json.Unmarshal(data, &s) != nil || !s.isValid(0) {
		return nil, false
	}
	return s, true
}

func (s *Shape) isValid(depth int) bool {
	if s == nil || s.Up < 0 || s.Up > depth {
		return false
	}
	for _, field := range s.Fields {
		if !field.isValid(depth + 1) {
			return false
		}
	}
	return s.Elements == nil || s.Elements.isValid(depth+1)
}

// A Presence says whether a shape has a place.
type Presence int

// The values of [Presence].
const (
	Absent   Presence = iota
	Possible          // the place is inside an open shape
	Declared
)

// At returns the shape of a place in the JSON. path has the names of the members that lead there,
// and any name for an element of a list. The result is never one with Up.
func (s *Shape) At(path []string) (Shape, Presence) {
	levels := []*Shape{s}
	nullable := s.Nullable
	for _, name := range path {
		parent := levels[len(levels)-1]
		child := parent.child(name)
		switch {
		case child == nil && parent.Open:
			return Shape{Open: true}, Possible
		case child == nil:
			return Shape{}, Absent
		}

		nullable = child.Nullable
		levels = append(levels, child)
		levels = levels[:len(levels)-child.Up]
	}

	found := *levels[len(levels)-1]
	found.Nullable = nullable
	return found, Declared
}

// child returns the shape of a member, or nil. As in package json, letter case decides only between
// several fields.
func (s *Shape) child(name string) *Shape {
	if field := s.Fields[name]; field != nil {
		return field
	}
	for other, field := range s.Fields {
		if strings.EqualFold(other, name) {
			return field
		}
	}
	return s.Elements
}
