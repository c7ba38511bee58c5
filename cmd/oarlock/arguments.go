package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/oarlock/oarlock/internal/text/shell"
)

// defaultConfig is the configuration file that a command uses if the user names none.
const defaultConfig = "cluster.toml"

const (
	configFileHelp = "CONFIG is the cluster's configuration file. If it is omitted, the command uses --config,\n$OARLOCK_CONFIG or " + defaultConfig + "."
	configHelp     = "CONFIG is the HOST:PORT of a server (or several, with commas), a data directory, or the cluster's configuration\n" +
		"file. If it is omitted, the command uses --config, $OARLOCK_CONFIG, " + defaultConfig + " or $" + serversVariable + "."
)

// describeConfig appends an explanation of CONFIG to the help of every command that accepts it.
func describeConfig(c *cobra.Command) {
	for _, sub := range c.Commands() {
		describeConfig(sub)
	}
	if strings.Contains(c.Use, "[CONFIG]") {
		if c.Long == "" {
			c.Long = c.Short + "."
		}
		help := configHelp
		if needsFile(c) {
			help = configFileHelp
		}
		c.Long += "\n\n" + help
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
		if err := prepareTarget(c, path); err != nil {
			return err
		}
		return run(c, path, rest)
	}
	return c
}

// prepareTarget checks the choice of the cluster, and finds the group of `--group SET/NUMBER` in it.
func prepareTarget(c *cobra.Command, path string) error {
	if err := refuseTwoDefaults(c, path); err != nil {
		return err
	}
	nameShardsByCluster(c, path)
	if err := refuseSecondConfig(c, path); err != nil || c.Flag("group") == nil {
		return err
	}
	return c.Flag("group").Value.(*groupFlag).findInCluster(c, path)
}

// strayVerbs are subcommands of similar tools, which a user may type where oarlock expects a file. Each has the command
// that was probably meant after `oarlock backup` or `oarlock archive`, or "" for the help.
var strayVerbs = map[string]string{
	"info": "backup --info PATH", "list": "backup --info PATH", "ls": "backup --info PATH", "show": "backup --info PATH",
	"check": "backup --check PATH", "verify": "backup --check PATH", "restore": "rollback --help", "status": "status",
	"create": "", "delete": "", "help": "", "save": "", "start": "", "stop": "",
}

// refuseVerb fails if a command is about to write the cluster's data to a path that looks like a subcommand.
func refuseVerb(c *cobra.Command, path string) error {
	meant, isVerb := strayVerbs[path]
	if !isVerb {
		return nil
	}
	meantArgs := cmp.Or(meant, c.Name()+" --help")
	return withCode(exitUsage, fmt.Errorf("%q is not a subcommand, and nothing was written; did you mean `oarlock %s`? "+
		"To copy the cluster's data to that path, write ./%[1]s", path, meantArgs))
}

// endsInMinutes matches a name such as shop-14:05, which has the form of an address.
var endsInMinutes = regexp.MustCompile(`:[0-5][0-9]$`)

// refuseNonPath fails if the argument with that name is what an unset variable leaves: nothing, or the CONFIG before it.
func refuseNonPath(name, path string) error {
	switch {
	case path == "":
		return withCode(exitUsage, fmt.Errorf("%s is empty", name))
	case splitAddresses(path) != nil && !endsInMinutes.MatchString(path):
		return withCode(exitUsage, fmt.Errorf("%s is missing, because %s is an address; for a path of that name, write %s",
			name, path, shell.Word("./"+path)))
	}
	return nil
}

// checkDestination is refuseNonPath for a command that cannot write to standard output.
func checkDestination(name, path string) error {
	if path == stdioName {
		return withCode(exitUsage, fmt.Errorf("%s cannot be standard output; give a path, such as ./-", name))
	}
	return refuseNonPath(name, path)
}

// isStrayVerb reports whether a word is one of strayVerbs, and no file has that name.
func isStrayVerb(word string) bool {
	if _, isVerb := strayVerbs[word]; !isVerb {
		return false
	}
	_, err := os.Lstat(word)
	return errors.Is(err, os.ErrNotExist)
}

// configAndFileArgs checks the arguments [CONFIG] FILE.
func configAndFileArgs(c *cobra.Command, given []string) error {
	if len(given) == 0 || len(given) == 1 && strings.HasSuffix(given[0], ".toml") {
		return exactArgs("FILE")(c, nil)
	}
	if len(given) == 2 && !isFile(given[0]) && isFile(given[1]) && strings.HasSuffix(given[1], ".toml") {
		return withCode(exitUsage, fmt.Errorf("CONFIG must come first: %s %s %s", c.CommandPath(), shell.Word(given[1]), shell.Word(given[0])))
	}
	return exactArgs([]string{"CONFIG", "FILE"}[:min(len(given), 2)]...)(c, given)
}

// configAndFile returns the arguments that configAndFileArgs has checked.
func configAndFile(c *cobra.Command, given []string) (path, file string) {
	if len(given) == 1 {
		return configFlag(c), given[0]
	}
	return given[0], given[1]
}

// serverWord matches an argument that names a server, such as 4 or 4@10.0.0.4:4501.
var serverWord = regexp.MustCompile(`^[0-9]+(@|$)`)

// splitConfig returns the configuration file and the arguments after it. A first argument that looks like a server id or
// a membership verb (such as "add") is not CONFIG, unless a file has that name or there are more arguments than the
// command takes without CONFIG.
func splitConfig(c *cobra.Command, given []string) (path string, rest []string, err error) {
	names := strings.Fields(c.Use)[2:]
	many := slices.ContainsFunc(names, func(name string) bool { return strings.Contains(name, "...") })
	optional := slices.ContainsFunc(names, func(name string) bool { return strings.HasPrefix(name, "[") })
	named := len(names) > 0 && (names[0] == "SET" || names[0] == "SHARD") // The name of a set or shard can look like a path.
	if right := suggestArgumentOrder(c, given); right != "" && !named {
		return "", nil, fmt.Errorf("CONFIG must come first: %s", right)
	}
	complete := !many && !optional && len(given) > len(names)
	// An id such as the 4 of `member drain 4 5` is no file. The listed commands may create CONFIG, or have their own exit
	// status if it is missing.
	if complete && !slices.Contains([]string{"init", "join", "node", "cluster"}, c.Name()) {
		_, statErr := os.Stat(given[0])
		complete = !serverWord.MatchString(given[0]) || !errors.Is(statErr, os.ErrNotExist)
	}
	path, rest = configFlag(c), given
	if len(given) > 0 && (complete || named && (strings.HasSuffix(given[0], ".toml") || addressesIn(given[0]) != nil) || !named && (!isServerOrChange(given[0]) || isFile(given[0]))) {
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
	line := c.CommandPath()
	for _, word := range slices.Concat(given[at:at+1], given[:at], given[at+1:]) {
		line += " " + shell.Word(word)
	}
	return line
}

func isServerOrChange(word string) bool {
	isChange := func(v memberVerb) bool { return v.word == word }
	return serverWord.MatchString(word) || slices.ContainsFunc(memberVerbs, isChange)
}

func isFile(path string) bool {
	info, err := os.Stat(path)
	return err == nil && !info.IsDir()
}

// mayBeEmpty lists the flags whose empty value has a meaning in docs/reference/scripting.md.
var mayBeEmpty = []string{"after", "tls-certificate", "tls-key", "tls-authorities"}

// checkEmptyFlags refuses what a script passes if a variable is unset: an empty value or, without quotes, the next flag.
// It runs before every command.
func checkEmptyFlags(c *cobra.Command) (err error) {
	c.Flags().Visit(func(flag *pflag.Flag) {
		takesText := strings.HasPrefix(flag.Value.Type(), "string") // The parser refuses such values for other flags.
		if err != nil || !takesText || slices.Contains(mayBeEmpty, flag.Name) {
			return
		}
		values := []string{flag.Value.String()}
		if list, isList := flag.Value.(pflag.SliceValue); isList {
			values = list.GetSlice()
		}
		if len(values) == 0 || slices.Contains(values, "") {
			err = fmt.Errorf("--%s is empty; give it a value, or leave the flag out", flag.Name)
		}
		for _, value := range values {
			word, _, _ := strings.Cut(value, "=")
			if next, ok := strings.CutPrefix(word, "--"); ok && c.Flags().Lookup(next) != nil {
				err = fmt.Errorf("--%s has no value before %s; give it one, or leave the flag out", flag.Name, word)
			}
		}
	})
	return withCode(exitUsage, err)
}

// onlyOnce is the value of a flag that a user may expect to add up if it is repeated. The last value would win.
type onlyOnce struct {
	pflag.Value
	isSet bool
}

// Set implements pflag.Value.
func (v *onlyOnce) Set(text string) error {
	if v.isSet {
		return errors.New("the flag is repeated, but its values do not add up; pass it once")
	}
	v.isSet = true
	return v.Value.Set(text)
}

func refuseRepeats(flag *pflag.Flag) { flag.Value = &onlyOnce{Value: flag.Value} }

// negativeNumber matches a word that begins like a negative number. No flag has such a name.
var negativeNumber = regexp.MustCompile(`^-[.,]?[0-9]`)

// protectNegativeNumbers moves a command's arguments after "--" if one of them is a negative number, which would
// otherwise be taken for a flag.
func protectNegativeNumbers(root *cobra.Command, words []string) []string {
	c, rest, err := root.Find(words)
	if err != nil || c.HasSubCommands() || strings.Contains(c.Use, " -- ") { // do not move -- if it is part of the command's own syntax
		return words
	}
	var flags, arguments []string
	for i := 0; i < len(rest); i++ {
		switch word := rest[i]; {
		case word == "--":
			arguments, i = append(arguments, rest[i+1:]...), len(rest)
		case len(word) < 2 || word[0] != '-' || negativeNumber.MatchString(word):
			arguments = append(arguments, word)
		case !takesValue(c, word):
			flags = append(flags, word)
		case i+1 == len(rest):
			return append(strings.Fields(c.CommandPath())[1:], word) // The parser reports that the value is missing.
		default:
			flags, i = append(flags, word, rest[i+1]), i+1
		}
	}
	if !slices.ContainsFunc(arguments, negativeNumber.MatchString) {
		return words
	}
	return slices.Concat(strings.Fields(c.CommandPath())[1:], flags, []string{"--"}, arguments)
}

// takesValue reports whether word is a flag whose value is the next word.
func takesValue(c *cobra.Command, word string) bool {
	c.InheritedFlags() // This adds the flags of the parents to c.Flags.
	flag := c.Flags().Lookup(strings.TrimPrefix(word, "--"))
	if len(word) == 2 {
		flag = c.Flags().ShorthandLookup(word[1:])
	}
	return flag != nil && flag.NoOptDefVal == ""
}

// explainDash extends an unknown-flag error with advice on how to pass a key or value that begins with a dash.
func explainDash(c *cobra.Command, err error) error {
	if errors.As(err, new(*pflag.NotExistError)) || errors.As(err, new(*pflag.InvalidSyntaxError)) {
		err = fmt.Errorf("%w; if it is a key or value, write the flags first and then --: %s [flags] -- ARGUMENTS", err, c.CommandPath())
	}
	return withCode(exitUsage, err)
}
