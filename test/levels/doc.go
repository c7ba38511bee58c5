// Package levels tests how plain and wrapped Go models rise to level 3 (design/levels.md).
package levels
