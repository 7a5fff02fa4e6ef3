stopped 1798715396355                                          
