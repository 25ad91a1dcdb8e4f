package checkout

import (
	"regexp"
	"strings"
	"testing"
)

// Documents returns the paths of all documents, relative to the root.
func Documents(t *testing.T) []string { return Files(t, ".md") }

// A Block is one fenced block of a document.
type Block struct{ Lang, Text string }

// fileComment matches the start of a block that is a complete Go file with a name other than main.go.
var fileComment = regexp.MustCompile(`^// (\w+\.go)\npackage `)

// FileName returns the name of the Go file that a block shows in full, or "" if the block is a fragment.
func (b Block) FileName() string {
	if m := fileComment.FindStringSubmatch(b.Text); m != nil {
		return m[1]
	}
	if b.Lang == "go" && strings.HasPrefix(b.Text, "package ") {
		return "main.go"
	}
	return ""
}

// excerptComment matches the first line of a block that quotes a file of an example.
var excerptComment = regexp.MustCompile(`^// ((?:examples|embedded|lock)/[\w/]+\.go)\n`)

// Excerpt returns the path of the file that a block quotes, and the quoted lines. For other blocks, path is "".
func (b Block) Excerpt() (path, lines string) {
	m := excerptComment.FindStringSubmatch(b.Text)
	if m == nil {
		return "", ""
	}
	return m[1], b.Text[len(m[0]):]
}

var fencedBlock = regexp.MustCompile("(?ms)^```(\\w*)\n(.*?)^```$")

// Blocks returns the fenced blocks of a document.
func Blocks(doc string) (all []Block) {
	for _, m := range fencedBlock.FindAllStringSubmatch(doc, -1) {
		all = append(all, Block{m[1], m[2]})
	}
	return all
}
