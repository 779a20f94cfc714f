"""Django finds the commands of an installed application here."""
