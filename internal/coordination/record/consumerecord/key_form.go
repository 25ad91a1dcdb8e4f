package consumerecord

import "encoding/json"

// A KeyForm says how a group makes the keys of its states from subjects. It is stored beside the
// states, because they outlast the group and its start record.
type KeyForm struct {
	// Input is the result of CursorStream for the group's stream and subjects, without partitions.
	Input    string `json:"input"`
	KeyToken int    `json:"key_token,omitempty"`
	// PublishedToken is the position of the key before the stream's transform. It is 0 if that is
	// unknown, or if the key is no token of the published subject.
	PublishedToken int `json:"published_token,omitempty"`
	// Numbers are the partition numbers in the stored subjects, sorted.
	Numbers []PartitionNumber `json:"numbers,omitempty"`
	// Subjects are filters that match all subjects which the stream stores, or empty if unknown.
	Subjects []string `json:"subjects,omitempty"`
}

// A PartitionNumber is a token of a stored subject that has a partition number.
type PartitionNumber struct {
	Token      int `json:"token"`
	Partitions int `json:"partitions"`
	// Hashed lists the wildcards from which a transform computes the number, as in "1,2".
	Hashed string `json:"hashed,omitempty"`
}

// KeyFormSubject returns the subject whose last message is the group's KeyForm.
func KeyFormSubject(progress string) string { return progress + ".key.form" }

// ParseKeyForm decodes a stored KeyForm. ok is false if data is not a valid one.
func ParseKeyForm(data []byte) (form KeyForm, ok bool) {
	if json.Unmarshal(data, &form) != nil || form.Input == "" {
		return KeyForm{}, false
	}
	return form, true
}
