package main

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// defaultConfig is the configuration file that a command uses if CONFIG is omitted.
const defaultConfig = "cluster.toml"

const configHelp = "CONFIG is the cluster's configuration file. If it is omitted, the command uses " + defaultConfig + "."

// describeConfig appends an explanation of CONFIG to the help of every command that accepts it.
func describeConfig(c *cobra.Command) {
	for _, sub := range c.Commands() {
		describeConfig(sub)
	}
	if strings.Contains(c.Use, "[CONFIG]") {
		if c.Long == "" {
			c.Long = c.Short + "."
		}
		c.Long += "\n\n" + configHelp
	}
}

// withConfigArg makes a command accept an optional CONFIG, followed by the arguments that its Use line names.
func withConfigArg(c *cobra.Command, run func(c *cobra.Command, path string, rest []string) error) *cobra.Command {
	c.Args = cobra.ArbitraryArgs
	c.RunE = func(c *cobra.Command, given []string) error {
		path, rest, err := splitConfig(c, given)
		if err != nil {
			return withCode(exitUsage, err)
		}
		return run(c, path, rest)
	}
	return c
}

// configAndFileArgs checks the arguments [CONFIG] FILE.
func configAndFileArgs(c *cobra.Command, given []string) error {
	if len(given) == 0 || len(given) == 1 && strings.HasSuffix(given[0], ".toml") {
		return exactArgs("FILE")(c, nil)
	}
	return exactArgs([]string{"CONFIG", "FILE"}[:min(len(given), 2)]...)(c, given)
}

// configAndFile returns the arguments that configAndFileArgs has checked.
func configAndFile(given []string) (path, file string) {
	if len(given) == 1 {
		return defaultConfig, given[0]
	}
	return given[0], given[1]
}

// serverWord matches an argument that names a server, such as 4 or 4@10.0.0.4:4501.
var serverWord = regexp.MustCompile(`^[0-9]+(@|$)`)

// splitConfig returns the configuration file and the arguments after it. A first argument that looks like a server or a
// change is not CONFIG, unless a file has that name or there are more arguments than the command takes without CONFIG.
func splitConfig(c *cobra.Command, given []string) (path string, rest []string, err error) {
	names := strings.Fields(c.Use)[2:]
	many := slices.ContainsFunc(names, func(name string) bool { return strings.Contains(name, "...") })
	optional := slices.ContainsFunc(names, func(name string) bool { return strings.HasPrefix(name, "[") })
	if right := suggestArgumentOrder(c, given); right != "" {
		return "", nil, fmt.Errorf("CONFIG must come first: %s", right)
	}
	complete := !many && !optional && len(given) > len(names)
	path, rest = defaultConfig, given
	if len(given) > 0 && (complete || !isServerOrChange(given[0]) || isFile(given[0])) {
		path, rest = given[0], given[1:]
	}
	switch {
	case len(rest) < len(names) && !optional:
		missing, _, _ := strings.Cut(strings.TrimSuffix(names[len(rest)], "..."), "[")
		return "", nil, fmt.Errorf("%s is missing; usage: %s", missing, c.UseLine())
	case len(rest) > len(names) && !many:
		return "", nil, fmt.Errorf("unexpected argument %q; usage: %s", rest[len(names)], c.UseLine())
	}
	return path, rest, nil
}

// suggestArgumentOrder returns the corrected command line if CONFIG is not the first argument, as in `oarlock node 1
// cluster.toml`. Otherwise it returns "".
func suggestArgumentOrder(c *cobra.Command, given []string) string {
	isConfig := func(word string) bool {
		return strings.HasSuffix(word, ".toml") || !isServerOrChange(word) && isFile(word)
	}
	at := slices.IndexFunc(given, isConfig)
	if at < 1 || !isServerOrChange(given[0]) || isFile(given[0]) {
		return ""
	}
	words := append([]string{c.CommandPath(), given[at]}, given[:at]...)
	return strings.Join(append(words, given[at+1:]...), " ")
}

func isServerOrChange(word string) bool {
	isChange := func(v memberVerb) bool { return v.word == word }
	return serverWord.MatchString(word) || slices.ContainsFunc(memberVerbs, isChange)
}

func isFile(path string) bool {
	info, err := os.Stat(path)
	return err == nil && !info.IsDir()
}
