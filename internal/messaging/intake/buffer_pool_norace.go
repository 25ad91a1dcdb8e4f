//go:build !race

package intake

const pooling = true
